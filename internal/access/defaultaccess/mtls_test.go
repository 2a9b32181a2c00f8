package defaultaccess

import (
	"context"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// plaintextService returns a service that has been deployed once, without mTLS.
func plaintextService() *service.Snapshot {
	s, t := &service.Snapshot{Service: "web"}, workload.Template{Command: []string{"server"}}
	s.Desired.Version, s.Desired.Value = 1, service.Desired{Service: "web", Generation: 1, Instances: 1, Template: t}
	s.Catalog.Value = service.Catalog{Latest: "web-00001", ObservedGeneration: 1, Instances: 1}
	s.Revisions = []service.Doc[service.Revision]{{Version: 1, Value: service.Revision{Name: "web-00001", Number: 1, Template: t}}}
	return s
}

func TestDescribePlaintext(t *testing.T) {
	addMTLSRevision := func(s *service.Snapshot) {
		r := s.Revisions[0]
		r.Value.Name, r.Value.Number, r.Value.Template.MTLS = "web-00002", 2, true
		s.Revisions = append(s.Revisions, r)
	}
	switched := func(s *service.Snapshot) {
		addMTLSRevision(s)
		s.Desired.Value.Template.MTLS, s.Catalog.Value.Latest = true, "web-00002"
	}
	for name, tt := range map[string]struct {
		change   func(*service.Snapshot)
		endpoint view.Endpoint
		want     string
	}{
		"not yet":     {func(*service.Snapshot) {}, view.Endpoint{Revision: "web-00001"}, "RedeployPending"},
		"rolled back": {addMTLSRevision, view.Endpoint{Revision: "web-00001"}, "RedeployNeeded"},
		"pinned": {func(s *service.Snapshot) {
			s.Desired.Value.Traffic = []service.Target{{Revision: "web-00001", Percent: 100}}
		}, view.Endpoint{Revision: "web-00001"}, "RedeployNeeded"},
		"exclusive": {func(s *service.Snapshot) {
			s.Desired.Value.Template.Handover = workload.HandoverExclusive
			s.Revisions[0].Value.Template.Handover = workload.HandoverExclusive
		}, view.Endpoint{Revision: "web-00001"}, "RedeployNeeded"},
		"being checked": {func(s *service.Snapshot) {
			s.Catalog.Value.Rollout = service.Rollout{Revision: "web-00001", Phase: service.PhaseConfirming}
		}, view.Endpoint{Revision: "web-00001"}, "RedeployPending"},
		"kept for rollback": {func(s *service.Snapshot) { switched(s); s.Catalog.Value.Warm = "web-00001" }, view.Endpoint{MTLS: true}, "PlaintextRevision"},
		"other source":      {switched, view.Endpoint{}, "PlaintextSource"},
		"done":              {switched, view.Endpoint{MTLS: true}, ""},
	} {
		s, m := plaintextService(), &MTLS{Writer: &desired.Writer{State: &state.Reader{}}}
		tt.change(s)
		var got []string
		found := m.describePlaintext("web", s, &view.Service{Endpoints: []view.Endpoint{tt.endpoint}})
		for _, a := range found {
			got = append(got, string(a.Reason))
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %v, want %s", name, found, tt.want)
		}
	}
}

type oneClient routing.Subscription

func (c oneClient) Subscriptions(context.Context, string, int) routing.Subscriptions {
	return routing.Subscriptions{Subscribers: []routing.Subscription{routing.Subscription(c)}}
}

func TestCheckClients_FindsThoseWithoutMTLS(t *testing.T) {
	for _, tt := range []struct {
		name, library, sinkOf string
		refused               bool
	}{
		{"m1/shop", "envoy 1.40.0 (xDS)", "other", false},
		{"m1/shop", "node proxy", "other", false},
		{"m1/shop", "node proxy", "web", true},
		{"m1/anonymous", "envoy 1.40.0 (xDS)", "other", true},
		{"m1/shop", "gRPC Go 1.76 (xDS)", "other", true},
		{"m1/dns", "dns", "other", true},
		{"m1/shop", "consul", "other", true},
	} {
		m := &MTLS{
			Deployed: func() map[string]*service.Snapshot { return map[string]*service.Snapshot{"web": plaintextService()} },
			Clients:  oneClient{Name: tt.name, Library: tt.library},
		}
		if err := m.checkRegion(t.Context(), []authz.Use{{Service: tt.sinkOf}}); errcode.HasReason(err, "PlaintextClients") != tt.refused {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

func (oneClient) Propagation(string) (slo.Report, bool) { return slo.Report{}, true }
