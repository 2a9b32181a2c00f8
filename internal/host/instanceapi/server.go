// Package instanceapi serves a host's loopback HTTP API, through which an instance reports its own
// health and uses task queues.
package instanceapi

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Environment variables that give an instance access to the API.
const (
	EnvURL   = "FAIRLEAD_SELF_URL"
	EnvToken = "FAIRLEAD_SELF_TOKEN"
)

// Instances stores the latest self-report of each instance.
type Instances interface {
	SelfReport(id string) fleet.SelfReport
	// SetSelfReport returns false if the instance does not exist.
	SetSelfReport(id string, report fleet.SelfReport) bool
}

const (
	stateFileName  = "self-report.json" // stores the port and the token signing key
	requestTimeout = 10 * time.Second
	idleTimeout    = time.Hour // a worker may keep its connection while it runs a task
)

// Reasons for rejecting a self-report, used as metric label values.
const (
	reasonUnknownToken  = "unknown-token"     // the token matches no instance on this host
	reasonWrongInstance = "identity-mismatch" // the report is about another instance
	reasonOutOfRange    = "out-of-range"      // the report is malformed or invalid
)

// Server serves the API on a loopback port. Each instance authenticates with a token from its
// environment and can act only as itself. The port and signing key are persisted, because
// instances can outlive the host process.
type Server struct {
	address    Address
	adopted    map[string]string // tokens from an earlier key, by instance ID
	instances  Instances
	queues     *QueueProxy
	log        *slog.Logger
	ln         net.Listener // nil if listening failed
	signingKey []byte
	discarded  *prometheus.CounterVec
}

// Address is where the API is served to instances on other machines. The zero value selects a loopback port.
type Address struct {
	Listen string // HOST:PORT
	// URL is its base for instances, which must stay valid when the host is replaced. The default follows from Listen.
	URL string
	// Protected selects the loopback port from ProtectedPorts.
	Protected bool
}

// ProtectedPorts lies between the default range for instances and the ports that Linux gives to any process.
var ProtectedPorts = [2]int{32000, 32767}

// persistedState is the server's persisted port and token signing key.
type persistedState struct {
	Port int    `json:"port"`
	Key  string `json:"key"`
}

// Open listens on the previously used port. If that is unavailable it picks another, and instances
// that are already running can no longer use the API.
func Open(dir *statedir.Dir, address Address, instances Instances, queues *QueueProxy, metrics *prometheus.Registry) (*Server, error) {
	w := &Server{address: address, adopted: map[string]string{}, instances: instances, queues: queues, log: dir.Log}
	w.discarded = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_host_discarded_self_reports_total", Help: "Health reports from instances that were rejected as invalid or unauthorized, by reason.",
	}, []string{"reason"})
	for _, reason := range []string{reasonUnknownToken, reasonWrongInstance, reasonOutOfRange} {
		w.discarded.WithLabelValues(reason)
	}
	err := metrics.Register(w.discarded)
	if other, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok { // by another host in this process
		w.discarded = other.ExistingCollector.(*prometheus.CounterVec)
	} else if err != nil {
		return nil, err
	}
	r, err := statedir.ReadOrReset[persistedState](dir, stateFileName)
	if err != nil {
		return nil, err
	}
	if w.signingKey, err = hex.DecodeString(r.Key); err != nil || len(w.signingKey) != sha256.Size {
		w.signingKey = make([]byte, sha256.Size)
		_, _ = rand.Read(w.signingKey) // never fails
	}
	return w, w.listen(dir, r)
}

// listen opens the stored port, or else a free one. It saves the port and key in dir if they changed.
func (sv *Server) listen(dir *statedir.Dir, stored persistedState) (err error) {
	if sv.address.Listen != "" {
		if sv.ln, err = net.Listen("tcp", sv.address.Listen); err != nil {
			return fmt.Errorf("cannot start the instance API: %w", err)
		}
	} else if stored.Port == 0 {
		sv.ln, err = sv.listenOnNewPort()
	} else if sv.ln, err = sv.listenAgain(stored.Port); err != nil {
		sv.log.Warn("cannot reuse the instance API's port; running instances cannot use it until restarted", "error", err)
		_, _ = rand.Read(sv.signingKey) // whoever has the port receives their tokens
		sv.ln, err = sv.listenOnNewPort()
	}
	if err != nil { // instances can run without the API
		sv.log.Error("cannot start the instance API", "error", err)
		return nil
	}
	current := persistedState{Port: sv.ln.Addr().(*net.TCPAddr).Port, Key: hex.EncodeToString(sv.signingKey)}
	if current == stored {
		return nil
	}
	if err := dir.WriteWithBackup(stateFileName, current); err != nil {
		return errors.Join(fmt.Errorf("cannot save the instance API's port and key: %w", err), sv.ln.Close())
	}
	return nil
}

func listenOnLoopback(port int) (net.Listener, error) {
	return net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
}

func (sv *Server) listenAgain(port int) (net.Listener, error) {
	if sv.address.Protected && (port < ProtectedPorts[0] || port > ProtectedPorts[1]) {
		return nil, fmt.Errorf("port %d was chosen without isolation, and isolated processes could take it", port)
	}
	return listenOnLoopback(port)
}

func (sv *Server) listenOnNewPort() (l net.Listener, err error) {
	if !sv.address.Protected {
		return listenOnLoopback(0)
	}
	// A random order makes it unlikely to take the port of another host on the machine that is restarting.
	for _, i := range mathrand.Perm(ProtectedPorts[1] - ProtectedPorts[0] + 1) {
		if l, err = listenOnLoopback(ProtectedPorts[0] + i); err == nil {
			break
		}
	}
	return l, err
}

// SetEnv adds the variables with which an instance calls the API, unless the server is not listening.
// queue is the queue of the instance's pool, if any.
func (sv *Server) SetEnv(env map[string]string, id, queue string) {
	if sv.ln == nil {
		return
	}
	base := cmp.Or(sv.address.URL, "http://"+sv.ln.Addr().String())
	env[EnvURL], env[EnvToken], env[EnvQueuesURL] = base+fleet.SelfReportPath, sv.Token(id), base+QueuePath
	if queue != "" {
		env[EnvQueue], env[EnvQueueURL] = queue, base+QueuePath+"/"+queue
	}
}

// Addr returns the address at which the server listens, or "" if it does not.
func (sv *Server) Addr() string {
	if sv.ln == nil {
		return ""
	}
	return sv.ln.Addr().String()
}

// Token returns an instance's bearer token: its ID and an HMAC of the ID.
func (sv *Server) Token(id string) string {
	mac := hmac.New(sha256.New, sv.signingKey)
	mac.Write([]byte(id)) // never fails
	return id + "." + hex.EncodeToString(mac.Sum(nil)[:16])
}

// Accept makes a token valid that was signed with a lost key. It must not be called after Serve.
func (sv *Server) Accept(id, token string) { sv.adopted[id] = token }

// Close closes the listener.
func (sv *Server) Close() {
	if sv.ln != nil {
		_ = sv.ln.Close() // Serve may have closed it already
	}
}

// Serve handles requests until ctx is done.
func (sv *Server) Serve(ctx context.Context) {
	if sv.ln == nil {
		return
	}
	mux := http.NewServeMux()
	mux.Handle("PUT "+fleet.SelfReportPath, sv.authenticated(sv.handlePut))
	mux.Handle("GET "+fleet.SelfReportPath, sv.authenticated(sv.handleGet))
	mux.HandleFunc(QueuePath+"/", func(rw http.ResponseWriter, r *http.Request) { sv.queues.Serve(rw, r, sv.caller(r)) })
	srv := &http.Server{
		Handler: mux, ReadTimeout: requestTimeout, WriteTimeout: requestTimeout + time.Second, IdleTimeout: idleTimeout, MaxHeaderBytes: 16 << 10,
		ErrorLog: slog.NewLogLogger(sv.log.Handler(), slog.LevelDebug),
	}
	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	if err := srv.Serve(sv.ln); err != nil && !errors.Is(err, http.ErrServerClosed) {
		sv.log.Error("instance API stopped unexpectedly", "error", err)
	}
}

// handlePut replaces the calling instance's self-report.
func (sv *Server) handlePut(rw http.ResponseWriter, r *http.Request, id string) {
	report, instance, err := fleet.ReadSelfReport(r.Body)
	switch {
	case err != nil:
		sv.reject(rw, reasonOutOfRange, http.StatusBadRequest, "invalid self-report: "+err.Error())
	case instance != "" && instance != id:
		sv.reject(rw, reasonWrongInstance, http.StatusForbidden, fmt.Sprintf("instance %s cannot report on another instance", id))
	case !sv.instances.SetSelfReport(id, report):
		sv.reject(rw, reasonUnknownToken, http.StatusUnauthorized, "the token's instance is not running on this host")
	default:
		rw.WriteHeader(http.StatusNoContent)
	}
}

// handleGet responds with the calling instance's latest self-report.
func (sv *Server) handleGet(rw http.ResponseWriter, _ *http.Request, id string) {
	rw.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(rw).Encode(sv.instances.SelfReport(id).Document(id)); err != nil {
		sv.log.Debug("cannot write a self-report response", "instance", id, "error", err)
	}
}

// caller returns the instance ID in the request's token, or "" if the token is missing or invalid.
func (sv *Server) caller(r *http.Request) string {
	token, bearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	id, _, _ := strings.Cut(token, ".")
	if !bearer || !hmac.Equal([]byte(token), []byte(cmp.Or(sv.adopted[id], sv.Token(id)))) {
		return ""
	}
	return id
}

// authenticated returns a handler that passes the calling instance's ID to handle, or responds with 401.
func (sv *Server) authenticated(handle func(http.ResponseWriter, *http.Request, string)) http.Handler {
	return http.TimeoutHandler(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if id := sv.caller(r); id != "" {
			handle(rw, r, id)
			return
		}
		sv.reject(rw, reasonUnknownToken, http.StatusUnauthorized, "missing or invalid token; send the header Authorization: Bearer $"+EnvToken)
	}), requestTimeout, "")
}

func (sv *Server) reject(rw http.ResponseWriter, reason string, status int, text string) {
	sv.discarded.WithLabelValues(reason).Inc()
	rw.Header().Set("Content-Type", "text/plain; charset=utf-8")
	rw.WriteHeader(status)
	_, _ = io.WriteString(rw, text+"\n") // the client may have disconnected
}
