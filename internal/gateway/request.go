package gateway

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"maps"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/retrypolicy"
	"github.com/fairlead-platform/fairlead/view"
)

// requestInfo is what the gateway reads from a request's header before rewriting it.
type requestInfo struct {
	id           []string // the X-Request-Id field
	proxied      bool     // the request claims to come through a proxy
	credentials  []string // the Authorization field
	upgrade      string   // requested protocols, if any
	grpc         bool
	callDeadline time.Time // from grpc-timeout; zero if there is none
}

func inspectRequest(r *http.Request, now time.Time) requestInfo {
	info := requestInfo{
		id: r.Header["X-Request-Id"], proxied: isProxied(r.Header), credentials: r.Header["Authorization"],
		upgrade: requestedUpgrade(r), grpc: isGRPC(r),
	}
	if len(info.id) != 1 || info.id[0] == "" {
		info.id = []string{newRequestID()}
	}
	if info.grpc {
		if d, ok := grpcTimeoutOf(r.Header); ok {
			info.callDeadline = now.Add(d)
		}
	}
	return info
}

func newRequestID() string {
	var b [12]byte
	binary.NativeEndian.PutUint64(b[:8], rand.Uint64())
	binary.NativeEndian.PutUint32(b[8:], rand.Uint32())
	return hex.EncodeToString(b[:])
}

// prepareRequest validates the request, sets up its body and rewrites its header in place. On
// failure, it sends an error response and returns false.
func (x *exchange) prepareRequest() bool {
	r := x.r
	if r.Method == http.MethodConnect {
		x.fail(http.StatusMethodNotAllowed, "bad-request", "method CONNECT is not proxied")
		return false
	}
	if err := checkRequest(r); err != nil {
		x.fail(http.StatusBadRequest, "bad-request", err.Error())
		return false
	}
	if x.info.grpc { // streams may be idle for any time before their own deadline
		x.watchdog.disable(uploadTimeout)
		x.watchdog.disable(instanceTimeout)
		x.watchdog.set(callTimeout, x.info.callDeadline)
	}
	if err := x.body.prepare(); err != nil {
		x.failCanceled(err)
		return false
	}
	relayed := r.Header[rules.SessionHeader]
	if x.g.forCaller || x.fromGateway || x.crossing != nil && x.crossing.guest != nil {
		rewriteFromGateway(r.Header)
	} else {
		x.g.cfg.TrustedProxies.Rewrite(r)
	}
	replaceFields(r.Header, x.vouched) // after the cleaning, which the client can influence
	x.startSession(relayed)
	if r.Header["X-Request-Id"] = x.info.id; x.decision != nil {
		x.keepForMirrors()
		x.decision.EditRequest(r.Header)
	}
	x.trace.propagate(r.Header)
	return true
}

// buildRequest fills in the request to send to the instance, and starts the attempt's span. Attempts
// share the header, which net/http may still be reading, so it is copied before any change.
func (a *attempt) buildRequest(out *http.Request) {
	x, r := a.exchange, a.exchange.r
	a.url = *r.URL
	a.url.Scheme, a.url.Host, a.url.User = "http", r.Host, nil
	if d := x.decision; d != nil {
		a.url.Host = cmp.Or(d.Authority, r.Host)
		d.RewriteURL(&a.url)
	}
	if a.toActivator() {
		a.url.Host = naming.TaggedHost(x.entry.Tag, x.svc.name)
	}
	keepPathEscaping(&a.url)
	*out = http.Request{Method: r.Method, URL: &a.url, Header: r.Header, ProtoMajor: 1, ProtoMinor: 1}
	a.call.Interim, a.call.Spelling = &x.interim, x.spelling
	if a.call.HTTP2 && r.ProtoMajor == 1 { // the connection's next request has the same map
		out.Header = maps.Clone(r.Header)
	}
	x.body.attach(out)
	switch {
	case a.upgrading:
		out.Header = maps.Clone(r.Header)
		out.Header.Set("Connection", "Upgrade")
		out.Header.Set("Upgrade", x.info.upgrade)
	case !x.info.callDeadline.IsZero() && a.start.Sub(x.start) > time.Millisecond:
		out.Header = maps.Clone(r.Header)
		setGRPCTimeout(out.Header, x.info.callDeadline.Sub(a.start))
	}
	if a.toActivator() && !strings.HasPrefix(a.backend.address, view.MTLSScheme) {
		out.Header = maps.Clone(out.Header)
		rules.RemoveProxyHeaders(out.Header)
	}
	if s := x.session; s != nil && s.OfRule && a.relays() {
		out.Header = maps.Clone(out.Header)
		out.Header.Set(rules.SessionHeader, s.Value)
	}
	if kind := x.attemptKind(); kind != "" {
		out.Header = maps.Clone(out.Header)
		out.Header.Set(rescue.AttemptHeader, kind)
	}
	out.Header = x.trace.startAttempt(a, out.Header)
}

// toActivator reports whether the attempt goes to a gateway that stands in for the service's instances.
func (a *attempt) toActivator() bool {
	return a.backend != nil && strings.HasPrefix(a.backend.inst.ID, view.ActivatorPrefix)
}

// idempotent reports whether the request is safe to execute twice.
func (x *exchange) idempotent() bool {
	return retrypolicy.IsIdempotent(x.r.Method) || x.svc.limits.Idempotent || x.rule().Retry != nil
}
