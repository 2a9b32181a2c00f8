// Package consul serves an agent's views through Consul's catalog and health API, so that programs
// written for Consul need no change. See docs/howto/consul.md and docs/adr/0095.
package consul

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Config configures a Server. Hub and Authenticate are required.
type Config struct {
	Hub *downstream.Hub
	// Authenticate identifies a client by its token, which is empty if it sent none.
	Authenticate func(token string) (downstream.Identity, error)
	// Node is the agent's name, and Zone its availability zone.
	Node, Zone string
	// Registration, if set, serves /v1/agent/service/*, /v1/agent/check/*, /v1/agent/services and
	// /v1/agent/checks. Its clients have a token or are on this machine; see [IdentityFrom].
	Registration http.Handler
	// Metrics and Log may be nil.
	Metrics prometheus.Registerer
	Log     *slog.Logger
}

// Server is the handler of the API.
type Server struct {
	cfg Config
	mux *http.ServeMux
}

// New returns a Server. Call Run to start its background work.
func New(cfg Config) *Server {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	s := &Server{cfg: cfg, mux: http.NewServeMux()}
	for _, path := range []string{"service/", "check/", "services", "checks"} {
		s.mux.HandleFunc("/v1/agent/"+path, s.serveRegistration)
	}
	s.mux.HandleFunc("/", unsupported)
	return s
}

// Run follows the views until ctx is done.
func (s *Server) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

type identityKey struct{}

// IdentityFrom returns the client of a request that a Server has passed to Config.Registration.
func IdentityFrom(ctx context.Context) downstream.Identity {
	id, ok := ctx.Value(identityKey{}).(downstream.Identity)
	id.Anonymous = id.Anonymous || !ok
	return id
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	bearer, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	id, err := s.cfg.Authenticate(cmp.Or(r.URL.Query().Get("token"), r.Header.Get("X-Consul-Token"), bearer))
	if err != nil {
		WriteError(w, err)
		return
	}
	s.mux.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), identityKey{}, id)))
}

func (s *Server) serveRegistration(w http.ResponseWriter, r *http.Request) {
	peer, _ := netip.ParseAddrPort(r.RemoteAddr)
	switch {
	case s.cfg.Registration == nil:
		unsupported(w, r)
	// A web page can reach a loopback port, but browsers send Origin with every PUT.
	case IdentityFrom(r.Context()).Anonymous && (!peer.Addr().IsLoopback() || r.Header.Get("Origin") != ""):
		WriteError(w, errcode.New(errcode.Forbidden, "send a token from the agent's --tokens file, or connect to a loopback address",
			"only programs on the agent's machine may register without a token"))
	default:
		s.cfg.Registration.ServeHTTP(w, r)
	}
}

func unsupported(w http.ResponseWriter, r *http.Request) {
	http.Error(w, "Fairlead does not support "+r.Method+" "+r.URL.Path+": it serves only Consul's catalog, health and registration API; "+
		"see docs/howto/consul.md", http.StatusNotImplemented)
}

// WriteError sends an error as plain text, with the status that Consul's clients expect for its code.
func WriteError(w http.ResponseWriter, err error) {
	status := map[errcode.Code]int{
		errcode.Invalid: http.StatusBadRequest, errcode.Unauthenticated: http.StatusForbidden, errcode.Forbidden: http.StatusForbidden,
		errcode.NotFound: http.StatusNotFound, errcode.Exhausted: http.StatusTooManyRequests, errcode.Unavailable: http.StatusServiceUnavailable,
	}[errcode.CodeOf(err)]
	text := err.Error()
	if hint := errcode.HintOf(err); hint != "" {
		text += "; " + hint
	}
	http.Error(w, text, cmp.Or(status, http.StatusInternalServerError))
}
