package xds

import (
	"net/http"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	predicatev3 "github.com/envoyproxy/go-control-plane/envoy/config/common/matcher/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/stream/outlier"
	"github.com/fairlead-platform/fairlead/view"
)

// outlierDetection returns the rules by which a client ejects instances without the control plane. Envoy
// also ejects after five consecutive failures, by default. gRPC for Node.js crashes if a field of an
// enabled rule is omitted.
func outlierDetection() *clusterv3.OutlierDetection {
	rules := outlier.DefaultRules
	return &clusterv3.OutlierDetection{
		Interval: durationpb.New(5 * time.Second), BaseEjectionTime: durationpb.New(rules.BaseDuration),
		MaxEjectionTime: durationpb.New(rules.MaxDuration), MaxEjectionPercent: wrapperspb.UInt32(uint32(100 * rules.MaxFraction)),
		// These are the documented defaults.
		EnforcingSuccessRate: wrapperspb.UInt32(100), SuccessRateStdevFactor: wrapperspb.UInt32(1900),
		SuccessRateMinimumHosts: wrapperspb.UInt32(5), SuccessRateRequestVolume: wrapperspb.UInt32(100),
		// This is gRPC's only rule for small services and low traffic. The threshold is high because gRPC
		// counts every status but OK as a failure.
		EnforcingFailurePercentage: wrapperspb.UInt32(100), FailurePercentageThreshold: wrapperspb.UInt32(90),
		FailurePercentageMinimumHosts: wrapperspb.UInt32(2), FailurePercentageRequestVolume: wrapperspb.UInt32(10),
	}
}

// failureMatcher matches the responses that Envoy's outlier detection counts as failures. Envoy does not
// apply it to gRPC calls, for which it has a fixed list of codes.
//
// It never matches 429. Envoy applies one matcher to all its rules, and those that work for small services
// do not compare instances, so one rate-limited client would get half of the instances ejected.
func failureMatcher(f *view.FailureCodes) *predicatev3.MatchPredicate {
	var rules []*predicatev3.MatchPredicate // one for each run of consecutive codes
	var run *typev3.Int64Range
	for status := 100; status <= 599; status++ {
		if !f.HTTPFailure(status) || status == http.StatusTooManyRequests {
			run = nil
			continue
		}
		if run == nil {
			run = &typev3.Int64Range{Start: int64(status)}
			match := &routev3.HeaderMatcher{Name: ":status", HeaderMatchSpecifier: &routev3.HeaderMatcher_RangeMatch{RangeMatch: run}}
			rules = append(rules, &predicatev3.MatchPredicate{Rule: &predicatev3.MatchPredicate_HttpResponseHeadersMatch{
				HttpResponseHeadersMatch: &predicatev3.HttpHeadersMatch{Headers: []*routev3.HeaderMatcher{match}},
			}})
		}
		run.End = int64(status) + 1
	}
	switch len(rules) {
	case 0: // without a matcher, Envoy would count 5xx
		all := &predicatev3.MatchPredicate{Rule: &predicatev3.MatchPredicate_AnyMatch{AnyMatch: true}}
		return &predicatev3.MatchPredicate{Rule: &predicatev3.MatchPredicate_NotMatch{NotMatch: all}}
	case 1: // Envoy rejects a set with one rule
		return rules[0]
	}
	return &predicatev3.MatchPredicate{Rule: &predicatev3.MatchPredicate_OrMatch{OrMatch: &predicatev3.MatchPredicate_MatchSet{Rules: rules}}}
}
