// Package httpresolver load-balances net/http requests with a Fairlead resolver. The host of a URL is
// the service name, and its port, if any, is one that the service declares; see [resolver.Port].
// Outcomes are reported automatically, and failed requests are retried on another instance when that is safe.
//
//	client := &http.Client{Transport: httpresolver.New(r)}
//	resp, err := client.Get("http://payments/path")
//
// If an HTTPRoute or GRPCRoute is attached to the service, its rules choose each request's back end, and may
// change or answer the request; see [New].
package httpresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/resolver"
)

const (
	// DefaultAttempts is the default limit on attempts per request, including the first. Attempts that
	// fail to connect or reach the wrong instance are not counted.
	DefaultAttempts = retrypolicy.Attempts
	// maxCandidates limits the instances tried per request, even if connecting to them fails.
	maxCandidates = 8
	// idleTimeout is short, because a host waits for an instance's connections to close before it stops it.
	idleTimeout = 5 * time.Second
	// InstanceHeader is the response header in which a server can return its instance ID. It lets the
	// client detect that an unrelated instance has taken over the address. The request is then retried
	// if possible, and no failure is reported.
	InstanceHeader = "Fairlead-Instance"
)

// ErrStale means that an instance other than the picked one responded and the request could not be
// retried.
var ErrStale = errors.New("the address now belongs to a different instance")

// Transport is an [http.RoundTripper] that sends each request to an instance of a service. It is safe
// for concurrent use.
type Transport struct {
	r              *resolver.Resolver
	router         router
	base           http.RoundTripper
	ownsBase       bool     // it is the default, so its sockets have no options of the application's
	derived        sync.Map // *http.Transport by service or namedKey; see mtlsTransport and forName
	maxAttempts    int
	attemptTimeout time.Duration // 0 means no timeout
	pickOptions    []resolver.Option
	idempotent     func(*http.Request) bool
}

// Option configures a [Transport].
type Option func(*Transport)

// Base sets the underlying transport. The default is a clone of [http.DefaultTransport] with no
// proxy, which closes idle connections after 5 seconds. One that keeps them longer delays planned stops.
// Requests to mTLS endpoints use a clone of t with other TLS settings or, if t is not an
// [*http.Transport], of the default. To instrument all requests, wrap the [Transport] instead.
func Base(t http.RoundTripper) Option { return func(x *Transport) { x.base = t } }

// Attempts sets the limit on attempts per request, including the first. The default is
// [DefaultAttempts], and the minimum is 1.
func Attempts(n int) Option { return func(x *Transport) { x.maxAttempts = max(1, n) } }

// AttemptTimeout limits how long each attempt waits for the response header. A timeout counts as a
// failure and may be retried; see [New]. By default only the request's deadline applies.
func AttemptTimeout(d time.Duration) Option { return func(x *Transport) { x.attemptTimeout = d } }

// PickOptions sets the options, such as [resolver.Tag], used to choose each request's instance.
func PickOptions(options ...resolver.Option) Option {
	return func(x *Transport) { x.pickOptions = options }
}

// Idempotent sets the function that reports whether a request is safe to retry after reaching an
// instance. The default accepts GET, HEAD, OPTIONS, TRACE, PUT, DELETE and any request with an
// Idempotency-Key header.
func Idempotent(f func(*http.Request) bool) Option { return func(x *Transport) { x.idempotent = f } }

// New returns a Transport that picks instances with r. Pick errors, such as
// [resolver.ErrNotSubscribed], can be matched with [errors.Is] on the client's error. Use http URLs
// unless you set [Base]: with https, the default transport verifies the certificate against the
// instance's address, or the DNS name that resolved to it. Endpoints that require mutual TLS are called
// with it, whatever the scheme.
//
// After a transport error or status 502, 503 or 504, a request is retried if it is idempotent or was
// never sent, its body can be replayed, its context is not done, and the retry budget allows it. It
// is never retried once a response has been returned. A request that an instance dropped is retried
// only as [resolver.Resolver.AwaitRetry] allows.
//
// Transport errors, truncated responses, timeouts and the failure codes of the service's health
// contract (by default 429 and 5xx) count as endpoint failures. The codes do not affect which requests
// are retried. Canceled requests are not failures.
//
// The service's routing rules apply unless the request selects a tag, revision, instance or further port. They
// never modify the caller's request. A redirect, a request that has no rule or back end, and a rule's timeout
// yield a response, not an error; see [ErrorHeader]. If the timeout expires later, reading the body fails with
// [context.DeadlineExceeded]. A rule's retry policy replaces [Attempts], [Idempotent] and the statuses above,
// and may use an instance again. For the first 5 seconds after a rule names a new back end, its requests wait
// for that service's view. If there is none, as when this caller is denied, they fail with [resolver.ErrNoView].
//
// While a new revision is unverified, a GET, HEAD or OPTIONS request that it fails is answered by its baseline, unless
// [Attempts] is 1 or [Idempotent] rejects it. Once such comparisons convict the revision, all requests go to the baseline.
//
// If the service or the rule has session affinity, responses carry the same cookie or header as from a gateway, and
// requests that return it go to the same instance while that is usable. For cookies, set [http.Client.Jar].
func New(r *resolver.Resolver, options ...Option) *Transport {
	t := &Transport{r: r, maxAttempts: DefaultAttempts, idempotent: isIdempotent}
	t.router = viewclient.RouterOf(r).(router)
	for _, o := range options {
		o(t)
	}
	if t.base == nil {
		t.base, t.ownsBase = defaultBaseTransport(), true
	}
	return t
}

func defaultBaseTransport() *http.Transport {
	d, ok := http.DefaultTransport.(*http.Transport)
	if !ok { // the application replaced DefaultTransport
		d = &http.Transport{}
	}
	c := d.Clone()
	c.Proxy = nil
	c.MaxIdleConns, c.MaxIdleConnsPerHost = 0, 64
	c.IdleConnTimeout = idleTimeout
	return c
}

// CloseIdleConnections closes the idle connections of the underlying transport.
func (t *Transport) CloseIdleConnections() {
	for _, c := range t.derived.Range {
		c.(*http.Transport).CloseIdleConnections()
	}
	if c, ok := t.base.(interface{ CloseIdleConnections() }); ok {
		c.CloseIdleConnections()
	}
}

func isIdempotent(r *http.Request) bool {
	return retrypolicy.IsIdempotent(cmp.Or(r.Method, http.MethodGet)) || r.Header.Get("Idempotency-Key") != ""
}

// RoundTrip sends req to an instance of the service named by the URL's host.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	x := &exchange{transport: t, req: req, service: req.URL.Hostname(), pickOptions: t.pickOptions, rule: &noRule, release: func() {}}
	if port := req.URL.Port(); port != "" {
		x.pickOptions = append(slices.Clip(x.pickOptions), resolver.Port(port))
	}
	if req.Body != nil && req.Body != http.NoBody {
		x.body = &requestBody{ReadCloser: req.Body}
		defer x.body.release()
	}
	if x.service == "" {
		return nil, errors.New("cannot send the request: the URL has no host to use as the service name")
	}
	table, err := t.router.Rules(x.service, x.pickOptions)
	if err != nil {
		return nil, err
	}
	var resp *http.Response
	if table != nil {
		resp, err = x.applyRules(table)
	} else {
		x.session, x.pickOptions = t.router.Session(x.service, nil, req.Header, x.pickOptions)
		resp, err = x.run()
	}
	if x.answeredBy != 0 && resp.Header != nil {
		x.session.Renew(resp.Header, x.answeredBy, req.URL.Scheme == "https")
	}
	return resp, err
}

// exchange is one request and all its attempts.
type exchange struct {
	transport       *Transport
	req             *http.Request
	service         string
	pickOptions     []resolver.Option
	body            *requestBody      // nil if there is none
	exclusions      []resolver.Option // excludes the instances already tried
	countedAttempts int               // attempts that count toward the transport's maxAttempts
	droppedBy       []string          // IDs of the instances that closed the connection instead of responding

	rule       *rules.Rule        // never nil
	session    *rules.Session     // nil unless affinity applies
	answeredBy uint64             // see attempt.instanceToken; set only with a session and a response
	release    context.CancelFunc // ends the rule's timeout
	tried      *triedRequest      // nil unless a revision is unverified
}

// run sends the request to an instance, and retries failures on others while allowed.
func (x *exchange) run() (*http.Response, error) {
	x.tried = x.beginCourse()
	pick, err := x.transport.r.Pick(x.service, x.pickOptions...)
	for err == nil {
		a := x.attempt(x.tried.steer(pick))
		if x.tried.rescues(a) {
			if pick, err = x.transport.r.Pick(x.service, x.pickOptions...); err != nil {
				return a.deliver()
			}
			a.discard()
			continue
		}
		if a.isFinal() || !x.mayRetry(a) {
			return a.deliver()
		}
		if pick, err = x.pickAgain(!a.isFree(), !a.isFree()); err != nil {
			return a.deliver()
		}
		a.discard()
		if r := x.rule.Retry; r != nil && r.Backoff > 0 && !a.isFree() {
			pick.Done(resolver.Unknown) // the instance may leave in the meantime
			if !retry.Sleep(x.req.Context(), r.Backoff) {
				return nil, x.req.Context().Err()
			}
			pick, err = x.pickAgain(false, true)
		}
	}
	return nil, err
}

// isFree reports whether the attempt put no load on the service, so that its retry is not counted.
func (a *attempt) isFree() bool {
	return a.outcome == resolver.Refused || a.outcome == resolver.Stale || a.unsent
}

// mayRetry reports whether the request can be sent again after a failed attempt.
func (x *exchange) mayRetry(failed *attempt) bool {
	ctx, limit, candidates := x.req.Context(), x.transport.maxAttempts, maxCandidates
	if r := x.rule.Retry; r != nil {
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= r.Backoff && !failed.isFree() {
			return false
		}
		limit, candidates = 1+r.Attempts, candidates+r.Attempts
	} else if errors.Is(failed.err, errRuleTimeout) || !failed.unsent && !x.transport.idempotent(x.req) {
		return false
	}
	if !x.canReplay() || ctx.Err() != nil || len(x.exclusions) >= candidates || !failed.isFree() && x.countedAttempts >= limit {
		return false
	}
	if failed.dropped() {
		x.droppedBy = append(x.droppedBy, failed.pick.ID())
		return x.transport.r.AwaitRetry(ctx, x.service, x.droppedBy)
	}
	return true
}

// pickAgain picks an instance that has not been tried. If there is none, mayRepeat lets a rule's retry use any.
func (x *exchange) pickAgain(useBudget, mayRepeat bool) (resolver.Pick, error) {
	options := slices.Clip(x.pickOptions)
	if useBudget {
		options = append(options, resolver.Retry())
	}
	pick, err := x.transport.r.Pick(x.service, slices.Concat(options, x.exclusions)...)
	if mayRepeat && x.rule.Retry != nil && errors.Is(err, resolver.ErrNoMatch) {
		return x.transport.r.Pick(x.service, options...)
	}
	return pick, err
}

// attempt sends the request to one instance.
func (x *exchange) attempt(pick resolver.Pick) *attempt {
	a := &attempt{exchange: x, pick: pick, start: time.Now()}
	x.exclusions = append(x.exclusions, pick.Exclude())
	out, err := rewriteRequest(x.req, pick.Address())
	if err != nil {
		a.err, a.unsent = err, true
		return a
	}
	out.Host = cmp.Or(pick.Host(), out.Host)
	if pick.Host() != "" && !pick.MTLS() {
		rules.RemoveProxyHeaders(out.Header)
	}
	if s := x.session; s != nil && s.OfRule && pick.Host() != "" { // the gateway does not know the rule
		out.Header.Set(rules.SessionHeader, s.Value)
	}
	x.tried.label(out)
	body, err := x.nextBody()
	if err != nil {
		a.err = fmt.Errorf("cannot replay the request body: %w", err)
		return a
	}
	out.Body = body
	a.send(out)
	a.classify()
	if !a.unsent && a.outcome != resolver.Stale {
		x.countedAttempts++
	}
	return a
}

// cancelled reports whether the caller canceled the request, which is not an endpoint failure.
func cancelled(ctx context.Context, err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(ctx.Err(), context.Canceled)
}
