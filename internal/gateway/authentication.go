package gateway

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"hash/maphash"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	hashWait = 10 * time.Second // for a turn to hash a password
	// authTimeout limits a forward authentication, unless its service has a shorter timeout. It allows for waking.
	authTimeout = 30 * time.Second
	maxAuthPage = 256 << 10 // bytes of a refusal's body
)

// password remembers the digest of the text that last matched a bcrypt hash.
type password struct{ verified atomic.Pointer[[]byte] }

// passwordChecker limits bcrypt to a quarter of the processors, or one. Each lane has at most one request waiting
// for a slot, so a client that guesses delays the others by one hash, however many requests it sends.
type passwordChecker struct {
	key   []byte // for digests
	seed  maphash.Seed
	slots chan struct{}
	lanes [256]chan struct{} // by the hash of the client's address
}

func newPasswordChecker() *passwordChecker {
	c := &passwordChecker{key: []byte(rand.Text()), seed: maphash.MakeSeed(), slots: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/4))}
	for i := range c.lanes {
		c.lanes[i] = make(chan struct{}, 1)
	}
	return c
}

// check reports whether text is a user's password. It returns an error if it could not find out in time.
func (c *passwordChecker) check(ctx context.Context, p *protection, client netip.Addr, user, text string) (bool, error) {
	hash, known := p.Users[user]
	if !known { // it must take as long as for a real user, whose hashes may differ in cost
		hash = p.hashes[maphash.String(c.seed, user)%uint64(len(p.hashes))]
	}
	mac := hmac.New(sha256.New, c.key)
	mac.Write([]byte(text))
	digest, cache := mac.Sum(nil), &p.passwords[hash].verified
	cached := func() bool {
		verified := cache.Load()
		return verified != nil && hmac.Equal(*verified, digest) && known
	}
	if cached() {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, hashWait)
	defer cancel()
	for _, turn := range []chan struct{}{c.lanes[maphash.Comparable(c.seed, client)%uint64(len(c.lanes))], c.slots} {
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
			return false, ctx.Err()
		}
		if cached() { // a browser sends several requests at once
			return true, nil
		}
	}
	if bcrypt.CompareHashAndPassword([]byte(hash), []byte(text)) != nil || !known {
		return false, nil
	}
	cache.Store(&digest)
	return true, nil
}

// checkPassword performs basic authentication. If that fails, it responds and returns false.
func (x *exchange) checkPassword(r *http.Request, client netip.Addr) bool {
	if r.Context().Value(downgradedKey{}) != nil { // a challenge would make the browser send the site's password in the clear
		return x.refuse(http.StatusForbidden, "denied", "requires a password, so this tag needs HTTPS; give the gateway a wildcard certificate")
	}
	// The instance could take the user's name from a second field.
	if user, text, ok := r.BasicAuth(); ok && len(r.Header["Authorization"]) == 1 {
		if ok, err := x.g.passwords.check(x.ctx, x.protection, client, user, text); err != nil {
			return x.refuseUndecided("cannot check the password: too many others are waiting")
		} else if ok {
			return true
		}
	}
	x.finalHeader().Set("Www-Authenticate", `Basic realm="Restricted", charset="UTF-8"`)
	return x.refuse(http.StatusUnauthorized, "unauthenticated", "requires a valid user name and password")
}

// refuseUndecided ends a request whose authentication did not finish, and returns false.
func (x *exchange) refuseUndecided(text string) bool {
	if cause := context.Cause(x.ctx); cause != nil {
		x.failCanceled(cause)
		return false
	}
	x.setRetryAfter()
	return x.refuse(http.StatusServiceUnavailable, "auth-unavailable", text)
}

// askAuthService performs forward authentication. If that fails, it responds and returns false.
func (x *exchange) askAuthService(r *http.Request, client netip.Addr) bool {
	auth := x.protection.ForwardAuth
	if auth.Service == "" {
		return x.refuseUndecided("cannot authenticate the request: its authentication service was deleted")
	}
	answer, problem := x.callAuthService(r, client)
	switch {
	case problem != "":
		return x.refuseUndecided("cannot ask service " + auth.Service + " to authenticate the request: " + problem)
	case answer.status/100 == 2:
		if x.authCookies = append(x.authCookies, answer.header["Set-Cookie"]...); x.vouched == nil { // the cookies renew a session
			x.vouched = http.Header{}
		}
		for _, name := range auth.ResponseHeaders {
			x.vouched[http.CanonicalHeaderKey(name)] = answer.header.Values(name)
		}
		return true
	}
	status, code := answer.status, "denied"
	switch {
	case status >= http.StatusInternalServerError:
		status, code = http.StatusServiceUnavailable, "auth-unavailable"
	case status == http.StatusUnauthorized || status < http.StatusBadRequest: // a redirect leads to a login page
		status, code = http.StatusUnauthorized, "unauthenticated"
	case status != http.StatusTooManyRequests:
		status = http.StatusForbidden
	}
	if x.info.grpc {
		return x.refuse(status, code, "requires the approval of service "+auth.Service)
	}
	copyResponseHeaders(x.finalHeader(), answer.header)
	return x.refuseWith(answer.status, code, answer.body.String())
}

// callAuthService describes the request to the authentication service, in an exchange of its own. It returns
// the complete answer, or else an error code.
func (x *exchange) callAuthService(request *http.Request, client netip.Addr) (_ *authAnswer, problem string) {
	auth := x.protection.ForwardAuth
	svc := x.g.router.index.liveService(auth.Service)
	u, err := url.ParseRequestURI(cmp.Or(auth.Path, "/"))
	if svc == nil || err != nil {
		return nil, "gateways do not serve it"
	}
	ctx, cancel := context.WithTimeout(context.Background(), authTimeout) // without the client's connection
	defer cancel()
	defer context.AfterFunc(x.ctx, cancel)()
	// The service must see the name that selected the rule, because its own rules may depend on that.
	_, host, _ := naming.CutTag(normalizeHostname(request.Host))
	described, _ := ruleRequest(request, host)
	if _, port, err := net.SplitHostPort(request.Host); err == nil {
		host += ":" + port
	}
	h := headersForAuthentication(request.Header)
	for name, value := range map[string]string{
		"X-Forwarded-Method": described.Method, "X-Forwarded-Proto": described.Scheme, "X-Forwarded-Host": host,
		"X-Forwarded-Uri": described.Path + strings.Repeat("?", min(1, len(described.Query))) + described.Query,
		"X-Forwarded-For": client.String(), "X-Real-Ip": client.String(), "X-Request-Id": x.info.id[0],
	} {
		h.Set(name, value)
	}
	x.trace.propagate(h)
	r := &http.Request{
		Method: http.MethodGet, URL: u, Host: host, Header: h, Body: http.NoBody, RemoteAddr: x.r.RemoteAddr,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
	}
	if svc.refusalOf(r, x.g.asCaller()) != nil {
		return nil, "its paths do not allow gateways"
	}
	answer := &authAnswer{header: http.Header{}}
	sub := x.g.newExchange(answer, r.WithContext(ctx), nil, selection{target: target{svc: svc}})
	sub.fromGateway = true
	defer sub.finish()
	if sub.serve(); ctx.Err() != nil {
		return nil, "deadline"
	}
	return answer, sub.result.errorCode
}

// authAnswer records the response of an authentication service.
type authAnswer struct {
	status int
	header http.Header
	body   bytes.Buffer
}

func (a *authAnswer) Header() http.Header    { return a.header }
func (a *authAnswer) WriteHeader(status int) { a.status = status }
func (a *authAnswer) Flush()                 {}

func (a *authAnswer) Write(p []byte) (int, error) {
	switch {
	case a.status/100 == 2:
		return len(p), nil
	case a.body.Len()+len(p) > maxAuthPage:
		return 0, errors.New("the response is too large")
	}
	return a.body.Write(p)
}
