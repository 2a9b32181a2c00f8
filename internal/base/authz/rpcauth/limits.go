package rpcauth

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// Reasons for which a request is refused before it is decoded. See also errcode.ReasonRequestTooLarge.
const (
	ReasonCompressed   = "RequestCompressed"
	ReasonTooManyBytes = "TooManyBytesInFlight"
	ReasonReadTimeout  = "RequestReadTimeout"
)

const (
	// ReadTimeout is how long a client may take to send a request, or pause during an upload.
	ReadTimeout = 30 * time.Second
	// MaxElements limits the elements in all lists and maps of one request to the user API.
	MaxElements = 20_000
	// maxSetElements takes its place for a request that carries a whole set of manifests.
	maxSetElements = 100_000

	// Limits on one encoded message.
	smallBytes, mediumBytes, bulkBytes = 64 << 10, 1 << 20, 4 << 20
	// principalBytes limits the memory for one principal's requests on one server; see decodedSize.
	principalBytes = 64 << 20
	// elementBytes estimates the size of a decoded list element.
	elementBytes = 128

	procUpload      = "fairlead.v1.ServiceAPIService/UploadArtifact"
	procPortForward = "fairlead.v1.ServiceAPIService/PortForward"
	procExec        = "fairlead.v1.ExecAPIService/Exec"
	procImport      = "fairlead.v1.VolumeAPIService/ImportVolume"
)

// IsTunnel reports whether the request with the given path carries data to an instance or host. Such a call may last
// for days, and stalls whenever the other end does not read.
func IsTunnel(path string) bool {
	return path == "/"+procPortForward || path == "/"+procExec || path == "/"+procImport
}

// bulkMethods are the methods of the user API that carry templates, secrets, tasks or files.
var bulkMethods = []string{"Deploy", "DeployJob", "RunJob", "SetSecret", "PublishTasks", "UploadArtifact"}

// setMethods are the methods that carry a whole set of manifests.
var setMethods = []string{"ApplyResources", "CompareWorkloads"}

// MaxRequestElements returns the limit on the elements in a request to the user API's method of that name.
func MaxRequestElements(method string) int {
	if slices.Contains(setMethods, method) {
		return maxSetElements
	}
	return MaxElements
}

// smallProcedures are the unary calls of workloads and of clients without a valid identity.
var smallProcedures = Rule{Procedures: []string{procJoin, procRenew, procAttest, procLogin, procRegister, procResolve, procWorkload}}

// MaxRequestBytes returns the size limit of each message that a procedure receives. The procedure is a
// full gRPC method name, with or without the leading slash.
func MaxRequestBytes(procedure string) int {
	procedure = strings.TrimPrefix(procedure, "/")
	rule, userAPI := RuleFor(procedure)
	switch {
	case slices.Contains(setMethods, path.Base(procedure)):
		return bulkBytes
	case smallProcedures.matchesProcedure(procedure), procedure == procPortForward, userAPI && rbac.Viewer.Has(rule.Permission):
		return smallBytes
	case userAPI && !slices.Contains(bulkMethods, path.Base(procedure)):
		return mediumBytes
	}
	return bulkBytes
}

// decodedSize estimates the most memory that a message of n bytes and at most the given number of
// elements can need. An element takes at least two bytes.
func decodedSize(n, elements int) int64 { return int64(n + elementBytes*min(n/2, elements)) }

func refusal(code errcode.Code, reason, hint, format string, args ...any) error {
	return errcode.New(code, hint, format, args...).WithReason(reason)
}

func errTooLarge(procedure string) error {
	return refusal(errcode.Exhausted, errcode.ReasonRequestTooLarge, "send less data in one request",
		"the request is larger than the limit of %d KiB for %s", MaxRequestBytes(procedure)>>10, path.Base(procedure))
}

func errCompressed() error {
	return refusal(errcode.Invalid, ReasonCompressed, "turn off request compression in the client", "compressed requests are not accepted")
}

func errTooManyBytes() error {
	return refusal(errcode.Exhausted, ReasonTooManyBytes, "retry, with fewer large requests at once",
		"your requests in progress need more than %d MiB of memory", principalBytes>>20)
}

// Limiter bounds the memory that each principal's requests can use on one server. The zero value is
// ready to use. It is safe for concurrent use.
type Limiter struct {
	mu      sync.Mutex
	budgets map[string]*budget // only of principals with requests in progress
}

// budget is one principal's share of memory, in bytes.
type budget struct {
	*semaphore.Weighted
	users   int          // guarded by Limiter.mu
	waiting atomic.Int64 // bytes of the messages that wait for the semaphore
}

// open returns the budget of p. Call done after releasing all that was taken from it.
func (l *Limiter) open(p identity.Peer) (_ *budget, done func()) {
	key := p.ID.String()
	if p.Anonymous() {
		key = networkOf(ClientIP(p)).String()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.budgets[key]
	if b == nil {
		if l.budgets == nil {
			l.budgets = map[string]*budget{}
		}
		b = &budget{Weighted: semaphore.NewWeighted(principalBytes)}
		l.budgets[key] = b
	}
	b.users++
	return b, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if b.users--; b.users == 0 {
			delete(l.budgets, key)
		}
	}
}

// HTTP limits the request bodies that next reads. It must run inside a [Guard], on a server that has
// [ReadTimeout].
func (l *Limiter) HTTP(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for _, name := range []string{"Content-Encoding", "Connect-Content-Encoding", "Grpc-Encoding"} {
			if slices.ContainsFunc(r.Header[name], func(v string) bool { return v != "" && v != "identity" }) {
				WriteError(w, r, errCompressed())
				return
			}
		}
		body := &limitedBody{ReadCloser: r.Body, ctx: r.Context(), procedure: r.URL.Path, limit: MaxRequestBytes(r.URL.Path)}
		if r.URL.Path == "/"+procUpload || IsTunnel(r.URL.Path) {
			body.upload = http.NewResponseController(w)
		} else if r.ContentLength > int64(body.limit) {
			WriteError(w, r, errTooLarge(r.URL.Path))
			return
		}
		budget, done := l.open(identity.PeerFromContext(r.Context()))
		defer done()
		body.budget = budget
		defer body.finish()
		limited := *r
		limited.Body = body
		next.ServeHTTP(w, &limited)
	})
}

// limitedBody charges a request's bytes to a budget as they arrive. It fails instead of waiting,
// because an unread body would block the other requests on its HTTP/2 connection.
type limitedBody struct {
	io.ReadCloser
	ctx       context.Context
	procedure string
	limit     int
	// upload is set for a stream of messages. The limit then applies to each, and the handler enforces it.
	upload *http.ResponseController

	mu      sync.Mutex // a reverse proxy may still read after the handler has returned
	budget  *budget    // nil once the handler has returned
	read    int        // at most limit
	charged int64
}

func (b *limitedBody) Read(p []byte) (int, error) {
	b.setUploadDeadline(time.Now().Add(ReadTimeout))
	n, err := b.ReadCloser.Read(p)
	if err == nil {
		b.setUploadDeadline(time.Time{}) // the time that the handler takes does not count
	}
	if errors.Is(err, os.ErrDeadlineExceeded) && b.ctx.Err() == nil {
		err = errcode.ToConnect(refusal(errcode.Timeout, ReasonReadTimeout, "retry", "the request did not arrive within %s", ReadTimeout))
	}
	if refused := b.charge(n); refused != nil {
		return 0, errcode.ToConnect(refused)
	}
	return n, err
}

func (b *limitedBody) setUploadDeadline(t time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.upload != nil && b.budget != nil && b.ctx.Err() == nil { // see interruptWhenCredentialEnds
		_ = b.upload.SetReadDeadline(t) // fails only if the connection is closed
	}
}

func (b *limitedBody) charge(n int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	elements := MaxRequestElements(path.Base(b.procedure))
	switch {
	case b.budget == nil:
		return http.ErrBodyReadAfterClose
	case b.upload != nil:
		elements = 0
	case b.read+n > b.limit:
		return errTooLarge(b.procedure)
	}
	b.read = min(b.read+n, b.limit)
	total := decodedSize(b.read, elements)
	if !b.budget.TryAcquire(total - b.charged) {
		return errTooManyBytes()
	}
	b.charged = total
	return nil
}

func (b *limitedBody) finish() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.budget.Release(b.charged)
	b.budget = nil
}
