package xds

import (
	"math"
	"slices"
	"strings"

	mutationv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

func mirrorTarget(m *rules.Mirror) target {
	return target{service: m.Service, tag: m.Tag, port: m.Port, traits: mirrored}
}

// withoutGateways returns v without the endpoints that would wake the service, or lead to another region.
func withoutGateways(v *view.Service) *view.Service {
	var gateways []string
	for i := range v.Endpoints {
		if e := &v.Endpoints[i]; e.IsActivator() {
			gateways = append(gateways, e.ID)
		}
	}
	return viewclient.EntryWithout(v, gateways)
}

// mirrorPolicies returns the policies for the requests that an entry sends to one of its back ends.
func (s *snapshot) mirrorPolicies(parent target, e *rules.Entry, to *rules.Backend) (policies []*routev3.RouteAction_RequestMirrorPolicy) {
	for i := range e.Rule.Mirrors {
		m := &e.Rule.Mirrors[i]
		t := mirrorTarget(m)
		v, l := s.services[t.service].resolve(t)
		switch {
		case m.Share == 0, s.refusal(t, 0) != nil, v != nil && v.Protocol == view.TCP:
		case l.hasURLs:
			s.services[parent.service].cannotApply("Envoy cannot mirror to the URLs of %s in %s", t.service, describeRule(e))
		default:
			policies = append(policies, mirrorPolicy(t, m.Share, e.Rule.Rewrite, &to.Request))
		}
	}
	return policies
}

// mirrorPolicy copies a share of a route's requests. Envoy copies them with all of the route's changes, so the fields that
// are meant only for its back end are removed again.
func mirrorPolicy(t target, share float64, w *rules.Rewrite, ofBackend *rules.HeaderEdit) *routev3.RouteAction_RequestMirrorPolicy {
	// Envoy divides the same random number for the choice of a route, whose fraction has the larger denominator and
	// therefore depends on other digits.
	p := &routev3.RouteAction_RequestMirrorPolicy{
		Cluster: t.String(), DisableShadowHostSuffixAppend: true,
		RuntimeFraction: &corev3.RuntimeFractionalPercent{DefaultValue: &typev3.FractionalPercent{
			Numerator: uint32(max(1, math.Round(share*10_000))), Denominator: typev3.FractionalPercent_TEN_THOUSAND,
		}},
	}
	if w != nil {
		p.HostRewriteLiteral = w.Host
	}
	for _, h := range slices.Concat(ofBackend.Set, ofBackend.Add) {
		p.RequestHeadersMutations = append(p.RequestHeadersMutations, &mutationv3.HeaderMutation{
			Action: &mutationv3.HeaderMutation_Remove{Remove: strings.ToLower(h.Name)},
		})
	}
	p.RequestHeadersMutations = append(p.RequestHeadersMutations, &mutationv3.HeaderMutation{
		Action: &mutationv3.HeaderMutation_Append{Append: replacedHeader(rescue.AttemptHeader, rescue.MirrorAttempt)},
	})
	return p
}
