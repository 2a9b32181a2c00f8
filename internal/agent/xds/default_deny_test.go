package xds_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/view"
)

func underMode(mode authz.Mode, callers ...string) view.Attributes {
	return view.Attributes{Callers: mode.Publish(callers)}
}

func TestDefaultDeny_XDSConcealsServices(t *testing.T) {
	for _, server := range []string{"agent", "relay"} {
		eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
			c.publish("secret", underMode(authz.Deny, "agent/m1/web", "caller/web"), endpoint(1))
			c.publish("remote", underMode(authz.Deny), endpoint(2))
			c.publish("open", underMode(authz.Deny, authz.Everyone), endpoint(3))
			c.publish(view.DirectoryName, view.Attributes{Directory: []view.DirectoryEntry{
				{Name: "open"}, {Name: "remote", Callers: authz.Deny.Publish(nil)}, {Name: "secret", Callers: authz.Deny.Publish([]string{"caller/web"})},
			}})
			if server == "agent" {
				c.startAgent(t.TempDir(), "leader")
			} else {
				c.startRelay()
			}
			c.connect(server, delta, newNode("web-token", "secret")).acceptAll() // another workload uses it

			// observe returns all that a client learns about a name through wildcards and by name, and when.
			observe := func(name string) string {
				start, x := time.Now(), c.connect(server, delta, newNode("job-token", name))
				early := x.acceptAll()
				time.Sleep(3 * time.Second)
				late := x.acceptAll()
				x.subscribe("EDS", name)
				late = append(late, x.acceptAll()...)
				text := fmt.Sprint(early, late, time.Since(start), x.resources)
				x.subscribe("EDS", name, "open")
				if x.acceptAll(); len(x.healthy("open")) != 1 {
					t.Errorf("%s: an allowed name after %s got no endpoints", server, name)
				}
				x.close()
				return strings.ReplaceAll(text, name, "NAME")
			}
			unknown := observe("unknown")
			for _, name := range []string{"secret", "remote"} {
				if got := observe(name); got != unknown {
					t.Errorf("%s: %s gives\n%s\nbut an unknown name gives\n%s", server, name, got, unknown)
				}
			}
		})
	}
}

func TestDefaultDeny_ReconnectingClientLosesItsEndpoints(t *testing.T) {
	changes := map[string]map[string][]string{
		"workload denied": {"a": authz.Deny.Publish([]string{"agent/m1/job"})},
		"agent denied":    {"a": authz.Deny.Publish([]string{"agent/m2"})},
		"forgotten":       {},
	}
	for name, services := range changes {
		t.Run(name, func(t *testing.T) {
			eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
				x := startEnvoy(c, delta, t.TempDir())
				c.stop("agent")
				c.leader.Views.Forget("a")
				c.publishListed(services)
				c.startAgent(t.TempDir(), "leader")
				x.reconnect("agent")
				time.Sleep(10 * time.Second)
				if x.acceptAll(); len(x.healthy("a")) != 0 {
					t.Errorf("the client keeps %v", x.healthy("a"))
				}
				c.publishListed(map[string][]string{"a": nil})
				time.Sleep(10 * time.Second)
				if x.acceptAll(); len(x.healthy("a")) == 0 {
					t.Errorf("after it was allowed again, the client has %v", x.resources)
				}
			})
		})
	}
}

func TestDefaultDeny_SurvivesAgentRestartInOutage(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		dir := t.TempDir()
		x := startEnvoy(c, delta, dir)
		c.publish("a", underMode(authz.Deny), endpoint(1), endpoint(2))
		time.Sleep(5 * time.Second)
		if x.acceptAll(); len(x.healthy("a")) != 0 {
			t.Errorf("a connected client keeps %v", x.healthy("a"))
		}
		c.stop("leader")
		c.stop("agent")
		c.startAgent(dir, "leader")
		x = c.connect("agent", delta, newNode("web-token"))
		x.subscribe("EDS", "a")
		if x.acceptAll(); len(x.healthy("a")) != 0 {
			t.Errorf("the restarted agent serves %v", x.healthy("a"))
		}
	})
}

func TestDefaultDeny_ReportReachesLeaderThroughRelay(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		c.publish("a", plain, endpoint(1))
		c.startRelay()
		c.startAgent(t.TempDir(), "relay")
		for server, token := range map[string]string{"agent": "web-token", "relay": "job-token"} {
			c.connect(server, delta, newNode(token, "a")).acceptAll()
		}
		c.connect("agent", delta, newNode("", "a")).acceptAll()
		c.publish("a", underMode(authz.Report), endpoint(1))
		for _, leader := range []string{"first", "second"} {
			var got []string
			for _, u := range c.unlisted.TakeUnsent(true) {
				got = append(got, fmt.Sprint(u.Caller, " ", u.Anonymous))
			}
			slices.Sort(got)
			if want := []string{"agent/m1/anonymous true", "agent/m1/web false", "caller/job false"}; !slices.Equal(got, want) {
				t.Errorf("the %s leader recorded %q, want %q", leader, got, want)
			}
			c.stop("leader")
			c.unlisted.Reset()
			c.startLeader()
			time.Sleep(10 * time.Second)
		}
	})
}

func TestDefaultDeny_RelayRejectsViewThatItHasNeverSeen(t *testing.T) {
	denyAll, allowed := authz.Deny.Publish(nil), authz.Deny.Publish([]string{"agent/m1"})
	for name, tc := range map[string]struct {
		listed    map[string][]string
		published bool
		kept      bool
	}{
		"denied":             {map[string][]string{"a": denyAll}, true, false},
		"unknown":            {map[string][]string{"b": denyAll}, false, false},
		"allowed, withheld":  {map[string][]string{"a": allowed, "b": denyAll}, false, true},
		"not denied anymore": {map[string][]string{"b": nil}, false, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, dir := newCluster(t), t.TempDir()
			startEnvoy(c, true, dir)
			time.Sleep(10 * time.Second)
			c.stop("agent")
			if c.publishListed(tc.listed); !tc.published {
				c.leader.Views.Forget("a")
			}
			c.startRelay()
			c.startAgent(dir, "relay")
			x := c.connect("agent", true, newNode("web-token"))
			x.subscribe("EDS", "a")
			for range 30 {
				time.Sleep(time.Second)
				x.acceptAll()
			}
			if kept := len(x.healthy("a")) > 0; kept != tc.kept {
				t.Errorf("%s: the agent serves %v", name, x.healthy("a"))
			}
		})
	}
}
