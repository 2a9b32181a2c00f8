package gateway

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

func TestStandbys_FollowHostsDuringAnOutage(t *testing.T) {
	t.Parallel()
	// The view has the primary a, and the standbys b and c. Each has its own host, and B succeeds b at another address.
	id := func(name string) string {
		return name + strings.Repeat(strings.ToLower(name), naming.InstanceIDLength-1)
	}
	for _, tc := range []struct{ events, want, primaries, replaced string }{
		{"+a -b !a +b", "a", "a", ""}, // the control plane decides
		{"+a -b outage !a", "", "", ""},
		{"+a -b outage !a +b", "b", "b", ""},
		{"+a outage +b", "a", "a", ""},
		{"+a outage !a +b !b +a", "a", "a", ""},
		{"+a outage xa +c", "c", "c", ""},
		{"+a outage xa", "", "", ""},
		{"+a outage ?a", "a", "a", ""},
		{"+a outage ?a +b", "b", "b", ""},
		{"+a outage !a +b ?a ?b", "b", "b", ""},
		{"+a -b outage !a xb +B", "B", "b", "b"},
		{"outage -c", "a", "", ""}, // the gateway has just started
		{"+a outage !a +b end", "b", "b", ""},
		{"+a outage !a +b end wait", "a", "a", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			rt, v, outage := newRequestRouter(noViews{}, ""), &view.Service{Name: "db"}, false
			v.Deployed, v.Failover.Gateways = true, []string{"10.0.0.1:80"}
			for _, name := range []string{"a", "b", "c"} {
				e := view.Endpoint{ID: id(name), Revision: "r", Address: name, Weight: view.FullWeight}
				federation.SetServing(&e, name == "a")
				v.Endpoints = append(v.Endpoints, e)
			}
			rt.applyView(v)
			for _, event := range strings.Fields(tc.events) {
				name := event[1:]
				switch h := rt.ensureHost(name); event[0] {
				case '+', '-', '!':
					h.outbox.CompareAndSwap(nil, newOutbox())
					o := &pb.InstanceOffer{Instance: id(name), Service: "db", Group: "g", Revision: "r", Address: name, Unready: event[0] != '+'}
					if err := rt.applyOffer(h, o); err != nil {
						t.Fatal(err)
					}
				case 'x':
					rt.removeInstance(h, id(name))
				case '?':
					h.outbox.Store(nil)
				case 'w':
					time.Sleep(switchoverGrace)
				default:
					outage = event == "outage"
				}
				rt.flushOutcomes(outage, 0)
			}
			got := ""
			for _, e := range rt.currentView("db").Endpoints {
				if !e.IsForbidden() && e.ID == id(e.Address) {
					got += e.Address
				}
			}
			digests := func(names string) (out []string) {
				for _, name := range names {
					out = append(out, federation.Digest(id(string(name))))
				}
				return out
			}
			report, _ := rt.reportInstances()
			if got != tc.want || !slices.Equal(report.Primaries, digests(tc.primaries)) || !slices.Equal(report.Replaced, digests(tc.replaced)) {
				t.Errorf("%+v: %q may get requests, and the report is %+v", tc, got, report)
			}
		})
	}
}
