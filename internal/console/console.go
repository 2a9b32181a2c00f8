// Package console serves the web console: its embedded pages, its sign-in links and sessions, and the
// API calls that the pages make. It has no permissions of its own. Each session passes calls to a handler
// that acts as the user who created the sign-in link.
//
// The browser keeps its session token in local storage rather than in a cookie, because a cookie for
// 127.0.0.1 would also be sent to every deployed program on the machine. See ADR 0088.
package console

import (
	"bytes"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Path is the prefix of all of the console's URLs.
const Path = "/console/"

const codePrefix = "#/?code="

// Reasons for which a request is refused.
const (
	ReasonHostNotAllowed      = "HostNotAllowed"
	ReasonCrossSiteRequest    = "CrossSiteRequest"
	ReasonLinkInvalid         = "LinkInvalid" // unknown, expired or already used
	ReasonSessionInvalid      = "SessionInvalid"
	ReasonProcedureNotAllowed = "ProcedureNotAllowed"
	ReasonShuttingDown        = "ShuttingDown"
)

// procedures lists the RPCs that the pages call. A session can call no others, so a stolen one cannot
// deploy a program, read a secret or create a credential.
var procedures = strings.Fields(`
	AdminAPIService/GetInfo AdminAPIService/ListGateways AdminAPIService/ListHosts
	AlertAPIService/ListAlerts AuditAPIService/ListAuditRecords
	BackupScheduleAPIService/ListBackups CAAPIService/GetCAStatus
	DiscoveryAPIService/ExplainInstance DiscoveryAPIService/GetEvidenceHistory
	DiscoveryAPIService/GetPropagation DiscoveryAPIService/GetTrafficHistory DiscoveryAPIService/ListInstances
	DiscoveryAPIService/ListProbers DiscoveryAPIService/ListSubscribers DiscoveryAPIService/ListTransitions
	DiscoveryAPIService/TestContract
	FailoverAPIService/ConfirmFailover FailoverAPIService/GetFailoverStatus
	JobAPIService/GetJob JobAPIService/GetRun JobAPIService/ListJobs JobAPIService/ListRuns JobAPIService/StreamRunLogs
	OverrideAPIService/AddOverride OverrideAPIService/ListOverrides OverrideAPIService/RemoveOverride
	OverviewAPIService/ListCalls OverviewAPIService/ListCertificates OverviewAPIService/ListChanges
	OverviewAPIService/ListHostInstances OverviewAPIService/ListPermissions
	PeeringAPIService/ListPeers RequestAPIService/GetRequestSummary ResourceService/GetResource ResourceService/ListResources
	ServiceAPIService/AbortService ServiceAPIService/ExplainService ServiceAPIService/GetService ServiceAPIService/GetStatus
	ServiceAPIService/ListEvents ServiceAPIService/ListRevisions ServiceAPIService/ListServices
	ServiceAPIService/PromoteService ServiceAPIService/RetryService ServiceAPIService/RollbackService
	ServiceAPIService/ScaleService ServiceAPIService/StreamLogs
	TimelineAPIService/GetHostTimeline TimelineAPIService/GetServiceTimeline TimelineAPIService/GetVolumeTimeline
	UserAPIService/WhoAmI VolumeAPIService/ListVolumes`)

// contentSecurityPolicy stops pages from loading anything from other sites, and from being framed.
// Trusted Types make the browser reject any attempt to parse a string as HTML.
const contentSecurityPolicy = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

//go:embed assets
var assets embed.FS

// contentTypes does not depend on the system's MIME database, which is often wrong on Windows.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".css": "text/css; charset=utf-8",
	".svg": "image/svg+xml", ".txt": "text/plain; charset=utf-8",
}

// assetsVersion names the directory from which the page loads its assets, so that browsers can keep them.
var assetsVersion = sync.OnceValue(func() string {
	h := sha256.New()
	// Embedded files cannot fail to be read.
	_ = fs.WalkDir(assets, ".", func(name string, _ fs.DirEntry, _ error) error {
		content, _ := assets.ReadFile(name)
		fmt.Fprintf(h, "%s %d %s", name, len(content), content)
		return nil
	})
	return fmt.Sprintf("%x", h.Sum(nil)[:12])
})

// Server is the console's HTTP handler. It is safe for concurrent use.
type Server struct {
	external *url.URL // nil unless a reverse proxy serves the console
	mux      *http.ServeMux
	origins  *http.CrossOriginProtection
	links    *tokenTable
	sessions *tokenTable
	refusals *prometheus.CounterVec
	closed   atomic.Bool

	mu    sync.Mutex
	local string // the loopback HOST:PORT at which the console is served, if there is one
}

// ParseURL parses the address of an HTTPS reverse proxy in front of the console. It returns nil for "".
func ParseURL(text string) (*url.URL, error) {
	if text == "" {
		return nil, nil
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return nil, errcode.New(errcode.Invalid, "use https://HOST[:PORT], the address of a reverse proxy in front of --ops", "invalid console URL %q", text)
	}
	return &url.URL{Scheme: u.Scheme, Host: strings.TrimSuffix(strings.ToLower(u.Host), ":443")}, nil
}

// New returns a console that answers requests for loopback host names and, unless it is nil, for the
// host of external, which must be a result of [ParseURL].
func New(external *url.URL) *Server {
	s := &Server{
		external: external, mux: http.NewServeMux(), origins: http.NewCrossOriginProtection(),
		links: newTokenTable(linkLifetime), sessions: newTokenTable(sessionLifetime),
		refusals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_console_refusals_total", Help: "Requests that the web console refused, by reason.",
		}, []string{"reason"}),
	}
	s.mux.HandleFunc("GET "+Path, serveAsset)
	s.mux.HandleFunc("POST "+Path+"session", s.signIn)
	s.mux.HandleFunc("DELETE "+Path+"session", func(w http.ResponseWriter, r *http.Request) {
		s.sessions.take(bearerToken(r))
		w.WriteHeader(http.StatusNoContent)
	})
	s.mux.HandleFunc("GET "+Path+"proof/{hash}", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, s.links.proof(r.PathValue("hash"))) })
	s.mux.HandleFunc("POST "+Path+"api/{service}/{method}", s.callAPI)
	return s
}

// Collector returns the console's metrics.
func (s *Server) Collector() prometheus.Collector { return s.refusals }

// SetListenAddress records the HOST:PORT on which the console is served.
func (s *Server) SetListenAddress(address string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch a, _ := netip.ParseAddrPort(address); {
	case a.Addr().IsUnspecified():
		s.local = fmt.Sprint("127.0.0.1:", a.Port())
	case a.Addr().IsLoopback():
		s.local = address
	}
}

// URL returns the console's address, or "" if it has neither an external URL nor a loopback listener.
func (s *Server) URL() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.external != nil:
		return s.external.String() + Path
	case s.local != "":
		return "http://" + s.local + Path
	}
	return ""
}

// NewLink returns a URL that signs one browser in, or "" if the console has no address. The session's
// calls go to api, which must authenticate them as user.
func (s *Server) NewLink(user string, api http.Handler) string {
	base := s.URL()
	if base == "" {
		return ""
	}
	// Browsers do not send the fragment, so the code does not appear in the logs of proxies.
	return base + codePrefix + s.links.add(user, api)
}

// VerifyLink reports whether the server at a link's address is the one that created it. A loopback address
// may lead to another process, if the link comes from another machine. The check does not reveal the code.
func VerifyLink(ctx context.Context, link string) bool {
	base, code, _ := strings.Cut(link, codePrefix)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"proof/"+hashOf(code), nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	proof, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
	return string(proof) == proofOf(code)
}

// SignOutAll invalidates all links and sessions, and ends their calls.
func (s *Server) SignOutAll() {
	s.links.clear()
	s.sessions.clear()
}

// Close ends all calls, and answers later ones as unavailable. Pages then keep their data and mark it as stale.
func (s *Server) Close() {
	s.closed.Store(true)
	s.SignOutAll()
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	switch {
	case !s.allowsHost(r.Host):
		s.refuse(w, r, errcode.Forbidden, ReasonHostNotAllowed,
			"run `fairlead cluster console`, or put an HTTPS reverse proxy in front and set --console-url", "the console is not served under this host name")
	case s.origins.Check(r) != nil:
		s.refuse(w, r, errcode.Forbidden, ReasonCrossSiteRequest, "", "the console does not accept requests from other sites")
	default:
		s.mux.ServeHTTP(w, r)
	}
}

// allowsHost reports whether a Host header is one that DNS rebinding cannot produce. Subdomains of
// localhost are refused, because they are the host names of deployed services.
func (s *Server) allowsHost(hostPort string) bool {
	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		host = strings.Trim(hostPort, "[]")
	}
	ip, _ := netip.ParseAddr(host)
	return host == "localhost" || ip.IsLoopback() || s.external != nil && strings.EqualFold(host, s.external.Hostname())
}

// signIn exchanges a link's code for a session token.
func (s *Server) signIn(w http.ResponseWriter, r *http.Request) {
	link := s.links.take(bearerToken(r))
	if link == nil {
		s.refuse(w, r, errcode.Unauthenticated, ReasonLinkInvalid,
			"run `fairlead cluster console` for a new one", "this sign-in link has expired or was already used")
		return
	}
	w.Header().Set("Content-Type", "application/json")
	// The write fails only if the client has disconnected.
	_ = json.NewEncoder(w).Encode(map[string]string{"token": s.sessions.add(link.user, link.api)})
}

func (s *Server) callAPI(w http.ResponseWriter, r *http.Request) {
	session, procedure := s.sessions.get(bearerToken(r)), r.PathValue("service")+"/"+r.PathValue("method")
	if s.closed.Load() { // checked second, so that a session which Close has ended is never reported as invalid
		s.refuse(w, r, errcode.Unavailable, ReasonShuttingDown, "", "this replica is shutting down")
		return
	}
	if session == nil {
		s.refuse(w, r, errcode.Unauthenticated, ReasonSessionInvalid, "run `fairlead cluster console` to sign in", "your session has ended")
		return
	}
	if procedure == setContract {
		body, err := contractRequest(r.Body)
		if err != nil {
			s.refuse(w, r, errcode.Invalid, "", "", "the request is not a change of a health contract: "+err.Error())
			return
		}
		procedure, r.Body, r.ContentLength = "ResourceService/ApplyResources", io.NopCloser(bytes.NewReader(body)), int64(len(body))
		r.Header.Set("Content-Type", "application/json")
	} else if !slices.Contains(procedures, procedure) {
		s.refuse(w, r, errcode.Forbidden, ReasonProcedureNotAllowed, "use the CLI", "the console cannot call this method")
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(session.ctx, cancel)()
	call := r.Clone(ctx)
	// No other header is passed on, because some of them affect authentication.
	call.URL, call.Header = &url.URL{Path: "/fairlead.v1." + procedure}, http.Header{"Content-Type": r.Header["Content-Type"]}
	session.api.ServeHTTP(w, call)
}

func serveAsset(w http.ResponseWriter, r *http.Request) {
	directory := assetsVersion() + "/"
	name, versioned := strings.CutPrefix(strings.TrimPrefix(r.URL.Path, Path), directory)
	content, err := assets.ReadFile(path.Join("assets", name))
	if r.URL.Path == Path {
		name = "index.html"
		content, err = assets.ReadFile("assets/index.html")
		content = []byte(strings.NewReplacer(`href="`, `href="`+directory, `src="`, `src="`+directory).Replace(string(content)))
	}
	contentType, ok := contentTypes[path.Ext(name)]
	if !ok || err != nil {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("ETag", `"`+assetsVersion()+`"`)
	if w.Header().Set("Cache-Control", "no-cache"); versioned {
		w.Header().Set("Cache-Control", "max-age=31536000, immutable")
	}
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
}

func bearerToken(r *http.Request) string {
	return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
}

// refuse responds with an error in the API's format.
func (s *Server) refuse(w http.ResponseWriter, r *http.Request, code errcode.Code, reason, hint, message string) {
	s.refusals.WithLabelValues(reason).Inc()
	err := errcode.New(code, hint, "%s", message)
	err.Reason = reason
	WriteError(w, r, err)
}

// WriteError responds to a page's request with err.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	if r.Method == http.MethodGet {
		http.Error(w, err.Error()+"\n  "+errcode.HintOf(err), http.StatusForbidden)
		return
	}
	// The write fails only if the client has disconnected.
	_ = connect.NewErrorWriter().Write(w, r, errcode.ToConnect(err))
}
