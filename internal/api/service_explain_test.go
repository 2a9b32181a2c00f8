package api

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// explain returns the reasons and details from ExplainService, one per line.
func (w *fixture) explain(name string) (string, error) {
	r, err := w.services.ExplainService(w.ctx, &fairleadv1.ExplainServiceRequest{Service: name})
	if err != nil {
		return "", err
	}
	lines := []string{r.GetSummary().GetReason()}
	for _, s := range r.GetSections() {
		for _, l := range s.GetLines() {
			lines = append(lines, s.GetTitle()+": "+l.GetReason()+" "+fmt.Sprint(l.GetDetails()))
		}
	}
	return strings.Join(lines, "\n"), nil
}

func (w *fixture) wantExplanation(name string, wants ...string) {
	w.t.Helper()
	got, err := w.explain(name)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, want := range wants {
		if !strings.Contains(got, want) {
			w.t.Errorf("explanation:\n%s\ndoes not contain %q", got, want)
		}
	}
}

func TestExplain_CombinesStoredAndObservedState(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		_, err := w.explain("helo")
		wantError(t, err, errcode.NotFound, `" not found`)
		w.seedTwoRevisions()
		route := routing.Route{Service: "hello", Hosts: []string{"hello.localhost"}, Splits: []routing.Split{{Revision: "hello-00002", Percent: 100, Group: "hello-00002", Allowed: []string{"hello-00002"}}}}
		table := w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello", Current: route})
		w.put(service.KindGateway.Name, "gw-1", service.Gateway{Name: "gw-1"})
		w.put(service.KindGateway.Name, "gw-2", service.Gateway{Name: "gw-2"})
		g := w.gatewayAt("gw-1", table)
		g.Persisted = g.Serving
		w.gateways = []routing.GatewayState{g}
		w.hosts = []fleet.HostState{{Host: fleet.Host{Name: "h1"}, Connected: true, Reported: true, Instances: []*fleet.Instance{
			{ID: "i1", Slot: "hello-00002.0", Service: "hello", Revision: "hello-00002", State: fleet.InstanceLive, Pid: 42},
		}}}
		w.wantExplanation("hello",
			"desired: DesiredState", "by:ann", "applied: Applied map[generation:2", "traffic:hello-00002=100",
			"gateways: GatewayRoutes map[gateway:gw-1", "gateways: GatewayUnreachable map[gateway:gw-2]",
			"processes: Process map[host:h1 pid:42 slot:hello-00002.0 state:live]", "revisions: Warm map[revision:hello-00001",
			"actions: RetireGateway map[gateway:gw-2]", "alerts: StoreFull",
		)
	})
}

func TestExplain_UnreadableOrOrphanedService(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		if _, err := w.st.Apply(w.ctx, store.Transaction{ID: "broken", Writes: []store.Write{{Key: store.Key{Kind: service.KindCatalog.Name, Name: "hello"}, Unconditional: true, Body: []byte(`{"traffic":7}`)}}}); err != nil {
			t.Fatal(err)
		}
		w.wantExplanation("hello", "NeedsOperator", "applied: UnreadableRecord")
		w.gateways = []routing.GatewayState{{Name: "gw", SinceLastSeen: time.Second, Orphaned: []string{"lost"}, Rejected: map[string]string{"lost": routing.ReasonOrphaned + "absent"}}}
		w.put(service.KindGateway.Name, "gw", service.Gateway{Name: "gw"})
		w.wantExplanation("lost", "OrphanedService map[gateway:gw service:lost]")
	})
}

func fieldChanges(p *fairleadv1.PolicyChange) (out []string) {
	for _, f := range p.GetChanges() {
		out = append(out, fmt.Sprintf("%s %s → %s", f.GetField(), cmp.Or(f.GetOld(), "none"), cmp.Or(f.GetNew(), "none")))
	}
	return out
}
