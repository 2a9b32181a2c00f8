package httpresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// attempt is one try of a request against one instance.
type attempt struct {
	exchange  *exchange
	pick      resolver.Pick
	resp      *http.Response
	err       error
	outcome   resolver.Outcome // based on the response header; the body may still fail
	unsent    bool             // no part of the request was sent
	timedOut  bool             // the attempt timeout expired before the response header
	cancel    context.CancelFunc
	connected atomic.Bool // a verified connection was obtained
	written   atomic.Bool // the request was written to some connection

	start time.Time
}

// reportOutcome gives the resolver the attempt's outcome, timing and size.
func (a *attempt) reportOutcome(o resolver.Outcome, bodyBytes uint64) {
	rejected := a.resp != nil && outcome.IsClientError(a.resp.StatusCode, 0)
	busy := time.Since(a.start)
	unreachable := a.unsent || a.err != nil && !a.connected.Load() && busy > balance.SlowConnect // a deadline can come first
	lost := a.err != nil && !a.timedOut && !errors.Is(a.err, context.DeadlineExceeded) && a.exchange.req.Context().Err() == nil
	a.pick.DoneWith(o, resolver.Measurement{Bytes: bodyBytes, Busy: busy, ClientError: rejected, Unreachable: unreachable, ConnectionLost: lost})
}

// send performs the round trip, subject to the attempt timeout.
func (a *attempt) send(out *http.Request) {
	var ctx context.Context
	var cancel context.CancelFunc
	if d := a.exchange.rule.AttemptTimeout; d > 0 { // unlike the transport's, it includes the response's body
		ctx, cancel = context.WithTimeoutCause(out.Context(), d, errRuleTimeout)
	} else {
		ctx, cancel = context.WithCancel(out.Context())
	}
	a.cancel = cancel
	expired := func() bool { return false }
	if d := a.exchange.transport.attemptTimeout; d > 0 {
		timer := time.AfterFunc(d, cancel)
		expired = func() bool { return !timer.Stop() && a.exchange.req.Context().Err() == nil }
	}
	wait := a.pick.BeginWait()
	if out.Body == nil || out.Body == http.NoBody {
		wait.Sent() // in case the base transport does not trace, or cannot connect
	}
	trace := &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) {
		a.written.Store(true)
		wait.Sent()
	}}
	trace.GotConn = func(info httptrace.GotConnInfo) {
		if a.connected.Store(true); a.exchange.transport.ownsBase {
			balance.SetSilenceLimit(info.Conn, balance.SilenceLimit(out))
		}
	}
	transport := a.exchange.transport.base
	if a.pick.MTLS() {
		transport, out.URL.Scheme = a.exchange.transport.mtlsTransport(cmp.Or(a.pick.Host(), a.exchange.service)), "https"
	}
	if name := a.pick.Endpoint().Metadata.Decode().HostName; name != "" {
		if strings.Contains(a.pick.Address(), "://") {
			out.Host = view.WithHost(out.Host, name)
		}
		transport = a.exchange.transport.forName(transport, out, name)
	}
	a.resp, a.err = transport.RoundTrip(out.WithContext(httptrace.WithClientTrace(ctx, trace)))
	wait.End()
	if a.timedOut = expired(); a.timedOut && a.resp != nil { // the context is canceled, so the body is unreadable
		a.resp, a.err = nil, errors.Join(context.Canceled, a.resp.Body.Close())
	}
	if a.err != nil && errors.Is(context.Cause(ctx), errRuleTimeout) {
		a.timedOut, a.err = true, errRuleTimeout
	}
	if a.err != nil {
		cancel()
	}
}

var errAttemptTimeout = errors.New("attempt timed out waiting for the response header")

// classify sets the outcome from the response header or error.
func (a *attempt) classify() {
	var dial *net.OpError
	a.unsent = a.err != nil && errors.As(a.err, &dial) && dial.Op == "dial"
	if a.err != nil && a.pick.MTLS() {
		a.unsent = a.unsent || !a.connected.Load() || credential.IsRejection(a.err)
	}
	switch err := a.err; {
	case err == nil && a.reachedWrongInstance():
		a.outcome = resolver.Stale
	case err == nil && !a.pick.FailureCodes().HTTPFailure(a.resp.StatusCode):
		a.outcome = resolver.Good
	case err == nil:
		a.outcome = resolver.Failed
	case a.timedOut:
		a.outcome, a.err = resolver.Failed, fmt.Errorf("%w: %w", errAttemptTimeout, err)
	case cancelled(a.exchange.req.Context(), err), isResourceExhausted(err):
		a.outcome = resolver.Unknown
	case errors.Is(err, syscall.ECONNREFUSED), a.unsent && a.pick.Endpoint().Revision == view.FailoverRevision:
		a.outcome = resolver.Refused
	default:
		a.outcome = resolver.Failed
	}
}

// dropped reports whether an instance may have received the request, and then closed the connection. If that
// happens on a reused connection, net/http connects again, and reports only that this was refused.
func (a *attempt) dropped() bool {
	return a.err != nil && a.pick.ID() != "" && !a.timedOut && (a.outcome == resolver.Failed && !a.unsent || a.outcome == resolver.Refused && a.written.Load())
}

// isResourceExhausted reports whether the client ran out of file descriptors or ports.
func isResourceExhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// reachedWrongInstance reports whether the response came from an instance other than the picked one.
func (a *attempt) reachedWrongInstance() bool {
	if a.pick.ID() == "" {
		return false
	}
	if id := a.resp.Header.Get(InstanceHeader); id != "" {
		return !a.pick.Matches(id)
	}
	return a.resp.TLS != nil && len(a.resp.TLS.PeerCertificates) > 0 && identityMismatch(a.resp.TLS.PeerCertificates[0].URIs, a.exchange.service, a.pick.ID())
}

// identityMismatch reports whether a certificate's SPIFFE URI names the wrong service or slot.
func identityMismatch(uris []*url.URL, service, instance string) bool {
	return len(uris) == 1 && uris[0].Scheme == "spiffe" && naming.IdentityMismatch(uris[0].Path, service, instance)
}

// isFinal reports whether this attempt's response or error is of a kind that is never retried.
func (a *attempt) isFinal() bool {
	if a.err != nil {
		return a.outcome == resolver.Unknown && !a.unsent
	}
	return a.outcome != resolver.Stale && !a.exchange.retriesStatus(a.resp.StatusCode)
}

// discard reports the outcome and releases a response that will not be returned.
func (a *attempt) discard() {
	a.reportOutcome(a.outcome, 0)
	if a.resp != nil {
		_ = a.resp.Body.Close() // the response is unused
		a.cancel()
	}
}

// deliver returns the attempt's response or error as the result of RoundTrip. If the response has a
// body, the outcome is reported to the resolver once that body is consumed or closed.
func (a *attempt) deliver() (*http.Response, error) {
	if a.outcome == resolver.Stale {
		a.discard()
		return nil, fmt.Errorf("cannot send a request to %s: %w", a.exchange.service, ErrStale)
	}
	if a.err != nil {
		a.reportOutcome(a.outcome, 0)
		return nil, a.err
	}
	a.resp.Request = a.exchange.req
	if x := a.exchange; x.session != nil && (x.tried == nil || !x.tried.rescued) { // a rescue does not move a session
		a.exchange.answeredBy = a.instanceToken()
	}
	b := &responseBody{ReadCloser: a.resp.Body, attempt: a}
	if a.resp.Body == http.NoBody || a.exchange.req.Method == http.MethodHead {
		b.finish(a.outcome)
		return a.resp, nil
	}
	a.resp.Body = b
	if w, ok := b.ReadCloser.(io.Writer); ok { // an upgraded connection
		a.resp.Body = struct {
			io.ReadCloser
			io.Writer
		}{b, w}
	}
	return a.resp, nil
}

// rewriteRequest returns a copy of req addressed to one instance. The caller sets the body.
func rewriteRequest(req *http.Request, address string) (*http.Request, error) {
	out := req.Clone(req.Context())
	out.Host = cmp.Or(out.Host, req.URL.Host)
	if !strings.Contains(address, "://") {
		out.URL.Host = address
		return out, nil
	}
	u, err := url.Parse(address)
	if err != nil {
		return nil, fmt.Errorf("cannot send a request to %q: %w", address, err)
	}
	out.URL.Scheme, out.URL.Host, out.Host = u.Scheme, u.Host, u.Host
	if u.Path != "" && u.Path != "/" {
		out.URL = u.JoinPath(req.URL.Path)
		out.URL.RawQuery = req.URL.RawQuery
	}
	return out, nil
}
