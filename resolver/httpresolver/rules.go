package httpresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// ErrorHeader is the response header that holds a reason code if Fairlead made the error response itself. A
// [Transport] uses ambiguous-path (400), no-rule (404), no-backend (500) and deadline (504).
const ErrorHeader = "Fairlead-Error"

// errRuleTimeout is the cause of a context that a rule's timeout has ended.
var errRuleTimeout = fmt.Errorf("the routing rule's timeout expired: %w", context.DeadlineExceeded)

var noRule rules.Rule

// applyRules is RoundTrip for a service with routing rules.
func (x *exchange) applyRules(table *rules.Table) (*http.Response, error) {
	original := x.req
	d := table.Decide(new(ruleRequest(original)), rand.Uint32())
	if d.Backend != nil && len(d.Rule.Mirrors) > 0 {
		x.transport.router.ReportUnapplied(x.service, table, d.Entry, "the Go HTTP client sends no copies to mirrors")
	}
	var resp *http.Response
	var err error
	if d.Backend == nil {
		resp = respond(d.Status, d.Reason, d.Explain(), d.Location)
	} else if resp, err = x.forward(&d); errors.Is(err, errRuleTimeout) {
		resp = respond(http.StatusGatewayTimeout, "deadline", x.service+" did not respond within the timeout of "+d.Describe(), "")
	} else if err != nil {
		return nil, err
	}
	if resp.Request = original; resp.Header == nil {
		resp.Header = http.Header{}
	}
	d.EditResponse(resp.Header)
	maps.DeleteFunc(resp.Header, func(_ string, values []string) bool { return values == nil })
	return resp, nil
}

// ruleRequest describes req as a server would receive it.
func ruleRequest(req *http.Request) rules.Request {
	host := (&url.URL{Host: cmp.Or(req.Host, req.URL.Host)}).Hostname()
	out := rules.NewRequest(req, strings.ToLower(strings.TrimSuffix(host, ".")))
	out.Scheme = cmp.Or(req.URL.Scheme, "http")
	if out.Path, _, _ = strings.Cut(req.URL.RequestURI(), "?"); !strings.HasPrefix(out.Path, "/") {
		out.Path = "/" + out.Path
	}
	return out
}

// forward sends a copy of the request, with the rule's changes, to the back end that d has chosen.
func (x *exchange) forward(d *rules.Decision) (resp *http.Response, err error) {
	ctx := x.req.Context()
	if d.Rule.Timeout > 0 {
		ctx, x.release = context.WithTimeoutCause(ctx, d.Rule.Timeout, errRuleTimeout)
		defer func() {
			if err != nil && errors.Is(context.Cause(ctx), errRuleTimeout) {
				err = errRuleTimeout
			}
			if err != nil { // otherwise the end of the response's body releases it
				x.release()
			}
		}()
	}
	if x.pickOptions, err = x.transport.router.BackendOptions(ctx, x.service, d, x.req.Header, x.pickOptions); err != nil {
		return nil, err
	}
	x.session, x.pickOptions = x.transport.router.Session(d.Backend.Service, d.Rule.Affinity, x.req.Header, x.pickOptions)
	out := x.req.Clone(ctx)
	if out.Host = cmp.Or(d.Authority, out.Host); out.Header == nil {
		out.Header = http.Header{}
	}
	if d.RewriteURL(out.URL); d.Path != "" {
		out.URL.Opaque = ""
	}
	d.EditRequest(out.Header)
	x.req, x.service, x.rule = out, d.Backend.Service, d.Rule
	return x.run()
}

// instanceToken returns the [rules.InstanceToken] of the instance that has responded, or zero if that is unknown.
func (a *attempt) instanceToken() uint64 {
	if a.pick.Host() != "" { // a gateway, which sets the service's cookie itself
		defer a.resp.Header.Del(rules.SessionHeader)
		return rules.TokenInstance(a.resp.Header.Get(rules.SessionHeader))
	} else if id := a.pick.ID(); id != "" {
		return rules.InstanceToken(id)
	}
	return 0
}

// retriesStatus reports whether a response with the status is a reason to try again.
func (x *exchange) retriesStatus(status int) bool {
	if r := x.rule.Retry; r != nil {
		return slices.Contains(r.Codes, status)
	}
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout
}

// respond returns a response that no instance has sent: a redirect if there is a location, or else an error.
func respond(status int, reason, text, location string) *http.Response {
	resp := &http.Response{
		StatusCode: status, Status: fmt.Sprint(status, " ", http.StatusText(status)), Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: http.Header{"Location": {location}}, Body: http.NoBody,
	}
	if location == "" {
		resp.Header = http.Header{ErrorHeader: {reason}, "Content-Type": {"text/plain; charset=utf-8"}}
		resp.Body, resp.ContentLength = io.NopCloser(strings.NewReader(text+"\n")), int64(len(text)+1)
	}
	return resp
}
