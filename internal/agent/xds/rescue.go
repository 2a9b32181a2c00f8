package xds

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// While a revision is unverified, Envoy sends a safe request that fails to the baseline. A retry cannot change its
// cluster, so the request passes through the listener twice, as in forwardWithRetries. The second pass chooses the
// cluster by the number of the attempt, and describes the response in a header. The first repeats it as that says:
//
//	attempt 1: the usual cluster ─ server error ─► 2: the baseline ─ 4xx, or unreachable ─► 3: the usual cluster
const (
	rescuePass         = "rescue" // the value of loopHeader
	resultHeader       = "x-fairlead-result"
	attemptCountHeader = "x-envoy-attempt-count"

	usualResult    = "usual:%RESP(:status)%:%RESP(retry-after)%"
	baselineResult = "baseline:%RESP(:status)%:%RESPONSE_FLAGS%"
)

// baselineOf returns the revision that may answer the requests which v's unverified one fails, or "". v may be nil.
// While gateways stand in for the instances, they rescue the requests.
func baselineOf(v *view.Service) string {
	if v == nil || v.NoRescue || v.ScaledToZero || v.Standby != nil || v.Protocol == view.GRPC {
		return ""
	}
	_, baseline := v.Trial()
	return baseline
}

// baselineView returns v with only the healthy endpoints of its baseline, if it has one.
func baselineView(v *view.Service) *view.Service {
	out, revision := *v, baselineOf(v)
	out.Sum, out.Standby = [2]uint64{}, nil
	out.Shares = []view.Share{{Percent: 100, Revisions: []string{revision}}}
	out.Endpoints = slices.DeleteFunc(slices.Clone(v.Endpoints), func(e view.Endpoint) bool {
		return revision == "" || e.Revision != revision || !e.Verdict.InRotation()
	})
	return &out
}

func (t target) baseline() target {
	t.traits = t.traits&logged | rescuing
	return t
}

// rescueRoutes returns the routes of both passes, or nil if the requests are not rescued. A rule's own retries, or its
// choice between back ends, would need the number of the attempt too.
func rescueRoutes(branches []branch, e *rules.Entry, loop string) []*routev3.Route {
	b := branches[0]
	if !b.rescues || len(branches) > 1 || b.refusal != nil || e.Rule.Retry != nil || loop == "" {
		return nil
	}
	usual := b.routes(b.parts[0], e, true)[0]
	toBaseline := (&branch{}).routes(part{target: b.parts[0].baseline()}, e, true)[0]
	toBaseline.Match.Headers = append(toBaseline.Match.Headers, headerMatches(attemptCountHeader, "2"))
	for r, result := range map[*routev3.Route]string{usual: usualResult, toBaseline: baselineResult} {
		r.Match.Headers = append(r.Match.Headers, headerMatches(loopHeader, rescuePass))
		editHeaders(r, e.Rule.Edits)
		editHeaders(r, b.edits)
		r.ResponseHeadersToAdd = append(r.ResponseHeadersToAdd, replacedHeader(resultHeader, result))
	}
	toBaseline.RequestHeadersToAdd = append(toBaseline.RequestHeadersToAdd, replacedHeader(rescue.AttemptHeader, rescue.RescueAttempt))
	return []*routev3.Route{b.firstRescuePass(e.Rule, loop), onlySafe(toBaseline), onlySafe(usual)}
}

func (b *branch) firstRescuePass(rule *rules.Rule, loop string) *routev3.Route {
	r := onlySafe(loopRoute(loop, b.pauseHeader()))
	hasBody := headerMatches("content-length", "0*[1-9].*")
	hasBody.InvertMatch, hasBody.TreatMissingHeaderAsEmpty = true, true
	r.Match.Headers = append(r.Match.Headers, hasBody)
	r.RequestHeadersToAdd = []*corev3.HeaderValueOption{headerValue(loopHeader, rescuePass)}
	r.ResponseHeadersToRemove = append(r.ResponseHeadersToRemove, resultHeader)
	if rule.Timeout > 0 {
		r.GetRoute().Timeout = durationpb.New(rule.Timeout + firstPassMargin)
	}
	policy := r.GetRoute().GetRetryPolicy()
	policy.NumRetries = wrapperspb.UInt32(2)
	policy.RetryBackOff = &routev3.RetryPolicy_RetryBackOff{BaseInterval: durationpb.New(time.Millisecond)}
	policy.RetriableHeaders = nil
	for _, pattern := range repeatedResults(&b.failures) {
		policy.RetriableHeaders = append(policy.RetriableHeaders, headerMatches(resultHeader, pattern))
	}
	return r
}

// repeatedResults returns the patterns of the values of resultHeader after which a request is sent again. They follow
// [rescue.ResultOf].
func repeatedResults(failures *view.FailureCodes) []string {
	// A 503 is either Envoy's own, for an attempt without a response, or deliberate if it has Retry-After.
	patterns := []string{`baseline:(4..:.*|...:.*(UH|UF|NC).*)`, `usual:503:-?`}
	if len(failures.HTTP) == 0 {
		return append(patterns, `usual:5(0[^3]|[1-9].):.*`)
	}
	for _, code := range failures.HTTP {
		if code >= http.StatusInternalServerError && code != http.StatusServiceUnavailable {
			patterns = append(patterns, fmt.Sprintf("usual:%d:.*", code))
		}
	}
	return patterns
}

// countsAttempts reports whether a route needs attemptCountHeader, which only its virtual host can ask for.
func countsAttempts(r *routev3.Route) bool {
	return slices.Contains(r.GetResponseHeadersToRemove(), resultHeader)
}

func replacedHeader(name, value string) *corev3.HeaderValueOption {
	h := headerValue(strings.ToLower(name), value)
	h.AppendAction = corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD
	return h
}

// holdForRescue keeps a service's endpoint lists at those of its old view, if the new one begins a trial. Envoy gets
// endpoints before routes, and would otherwise call the new revision before it can rescue the requests.
func (s *stream) holdForRescue(name string, old, v *view.Service) {
	switch {
	case baselineOf(v) == "":
		delete(s.beforeTrial, name)
	case s.node.isEnvoy && old != nil && baselineOf(old) == "":
		s.beforeTrial[name] = old
	}
}

// releaseHeld ends every hold once Envoy has accepted its routes, and reports whether there was one.
func (s *stream) releaseHeld() (released bool) {
	if len(s.beforeTrial) == 0 || s.watches[cds].awaited != 0 || s.watches[rds].awaited != 0 {
		return false
	}
	for name := range s.beforeTrial {
		if svc := s.services[name]; svc != nil {
			s.unencoded[name], s.unreported[name] = svc, svc
		}
	}
	clear(s.beforeTrial)
	return true
}
