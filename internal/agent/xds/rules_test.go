package xds_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

func prefix(path string) []rules.Match { return []rules.Match{{Path: path}} }

func to(service string) []rules.Backend { return []rules.Backend{{Service: service, Weight: 1}} }

func withRules(all ...rules.Rule) view.Attributes {
	return view.Attributes{Rules: rules.Encode(&rules.Set{Name: "httproute.test", Rules: all})}
}

// routed returns the clusters to which the routes of Envoy's listener lead.
func (x *client) routed() (names []string) {
	for _, h := range x.resources["RDS"][listenerName].(*routev3.RouteConfiguration).GetVirtualHosts() {
		for _, r := range h.GetRoutes() {
			if name := clusterOf(r); name != "" && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

func TestRules_BackEndsAreAddedBeforeUseAndCached(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		dir := t.TempDir()
		x := startEnvoy(c, delta, dir)
		c.publish("b", plain, endpoint(3))
		c.publish("a", withRules(rules.Rule{Matches: prefix("/"), Backends: to("b")}), endpoint(1), endpoint(2))
		x.expect("CDS b||logged", "EDS b||logged", "RDS "+listenerName)

		// The old rules stay until the view of the new back end has arrived.
		c.publish("a", withRules(rules.Rule{Name: "r", Matches: prefix("/"), Backends: to("c")}), endpoint(1), endpoint(2))
		c.publish("c", plain, endpoint(4))
		x.expect("CDS c|r|logged", "EDS c|r|logged", "RDS "+listenerName, "CDS -b||logged")

		time.Sleep(time.Minute)
		c.stop("leader")
		c.stop("agent")
		c.startAgent(dir, "leader")
		x = c.connect("agent", delta, newNode("web-token", "a"))
		if x.acceptAll(); !slices.Equal(x.routed(), []string{"c|r|logged"}) || len(x.healthy("c|r|logged")) != 1 {
			t.Errorf("in an outage, the routes lead to %v, with the endpoints %v", x.routed(), x.healthy("c|r|logged"))
		}
	})
}

func TestRules_UnreadableOnesAreReportedAndChangeNothing(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		valid := withRules(rules.Rule{Name: "r", Matches: prefix("/"), Backends: to("a")})
		for _, step := range []struct {
			attributes view.Attributes
			want       routing.SyncState
		}{
			{valid, routing.SyncCurrent},
			{view.Attributes{Rules: `[{"future": true}]`}, routing.SyncRejected},
			{withRules(rules.Rule{Matches: prefix("/"), Backends: to("Not a name")}), routing.SyncRejected},
			{valid, routing.SyncCurrent},
		} {
			c.publish("a", step.attributes, endpoint(1))
			x.acceptAll()
			if s, _ := c.subscriber("agent/m1/web"); s.State() != step.want || !slices.Equal(x.routed(), []string{"a|r"}) {
				t.Errorf("with %s, the routes lead to %v, and the subscriber is %+v", step.attributes.Rules, x.routed(), s)
			}
		}
	})
}

func TestRules_FailingEndpointsLoseOnlyTheirRoute(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		a := withRules(rules.Rule{Name: "pay", Matches: prefix("/pay"), Backends: to("a")})
		failing := endpoint(1)
		failing.FailingRoutes = "other,pay"
		c.publish("a", a, failing, endpoint(2))
		if x.acceptAll(); !slices.Equal(x.healthy("a|pay"), []string{"127.0.0.2"}) || len(x.healthy("a")) != 2 {
			t.Errorf("the route has the endpoints %v, and the service %v", x.healthy("a|pay"), x.healthy("a"))
		}
		c.publish("a", a, failing)
		if x.acceptAll(); !slices.Equal(x.healthy("a|pay"), []string{"127.0.0.1"}) {
			t.Errorf("without another usable endpoint, the route has %v", x.healthy("a|pay"))
		}
	})
}

func TestRules_GRPCClientGetsClustersBeforeTheirRoutes(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		c.publish("a", plain, endpoint(1))
		c.publish("b", plain, endpoint(2))
		c.startAgent(t.TempDir(), "leader")
		x := c.connect("agent", delta, newNode("web-token"))
		x.subscribe("RDS", "a")
		x.acceptAll()
		expect := func(want ...string) {
			t.Helper()
			x.acceptAll()
			var got []string
			for _, r := range x.resources["RDS"]["a"].(*routev3.RouteConfiguration).GetVirtualHosts()[0].GetRoutes() {
				got = append(got, r.GetRoute().GetCluster()+clusterOf(r))
			}
			if !slices.Equal(got, want) {
				t.Fatalf("the routes lead to %q, want %q", got, want)
			}
		}
		c.publish("a", withRules(rules.Rule{Matches: prefix("/"), Backends: to("b")}), endpoint(1))
		expect("a", "b||direct")
		x.subscribe("EDS", "b||direct")
		expect("b||direct", "a")
	})
}

func TestRules_GRPCClientReportsWhatItCannotApply(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		c.publish("a", plain, endpoint(1))
		c.startAgent(t.TempDir(), "leader")
		x := c.connect("agent", delta, newNode("web-token"))
		for _, kind := range []string{"LDS", "RDS", "CDS", "EDS"} {
			x.subscribe(kind, "a")
		}
		edits := rules.Edits{Request: rules.HeaderEdit{Remove: []string{"x"}}}
		for _, tt := range []struct {
			rule rules.Rule
			want string
		}{
			{rules.Rule{Name: "old", Rewrite: &rules.Rewrite{Path: "/x"}}, "the rewrite in rule old of httproute.test"},
			{rules.Rule{Edits: edits}, "the header changes in rules[0] of httproute.test"},
			{rules.Rule{Timeout: time.Second}, ""},
		} {
			tt.rule.Matches, tt.rule.Backends = prefix("/"), to("a")
			c.publish("a", withRules(tt.rule), endpoint(1))
			x.acceptAll()
			if s, _ := c.subscriber("agent/m1/web"); !strings.Contains(s.NackReason, tt.want) || (tt.want == "") != (s.NackReason == "") {
				t.Errorf("the client reports %q, want %q", s.NackReason, tt.want)
			}
		}
	})
}
