//go:build cloud && slow

package e2e

import (
	"flag"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

const compatibilityPage = "../docs/reference/compatibility.md"

// updateEnv makes TestCompatibility rewrite its page.
const updateEnv = "FAIRLEAD_TEST_UPDATE"

// gap is a set of cells that cannot work. An empty list stands for all.
type gap struct {
	sources, clients, behaviors []string
	reason                      string
}

var gaps = []gap{
	{
		clients: []string{"Traefik"}, behaviors: []string{"weights", "slow start", "weights in an outage"},
		reason: "Traefik ignores the weights in Consul's API. It gives equal shares to the instances of all sources that have traffic.",
	},
	{
		clients: []string{"DNS (SRV)", "Consul API", "Traefik", "HAProxy sink"},
		behaviors: []string{
			"routing rules", "header filters", "affinity by header", "health per route", "affinity by cookie", "rules in an outage",
		},
		reason: "These clients receive only addresses and weights. They use the service's own instances, whatever its routes say.",
	},
	{
		clients: []string{"gRPC with xDS"}, behaviors: []string{"header filters", "affinity by cookie"},
		reason: "gRPC's xDS client does not change headers, and has no cookies.",
	},
}

// gapOf returns the index of the gap that has a cell, or -1.
func gapOf(source, client, behavior string) int {
	has := func(list []string, name string) bool { return len(list) == 0 || slices.Contains(list, name) }
	return slices.IndexFunc(gaps, func(g gap) bool {
		return has(g.sources, source) && has(g.clients, client) && has(g.behaviors, behavior)
	})
}

// matrix has one service for each kind of source, and every kind of client.
type matrix struct {
	*mixedRegion
	sources   []*testSource
	clients   []testClient
	behaviors []string // those that have been checked
}

// TestCompatibility crosses every source with every kind of client. Each behavior starts from the state that
// the previous one left.
func TestCompatibility(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	var pods *podCluster
	m := &matrix{mixedRegion: newMixedRegion(t, func(t *testing.T) *kubeRegion {
		pods = newPodCluster(t)
		return joinKubernetes(pods.node.Cluster, pods.cluster)
	})}
	m.sources = m.allSources(pods.image)
	for _, s := range m.sources {
		m.must("set", "service/"+s.service, "health={check: {kind: http, path: /check}, ramp: 0, probeInterval: 1}",
			"policy.zonePolicy=any") // or the node proxy would prefer its own zone
		s.resize(3)
		m.awaitRotation(s)
		m.must("expose", s.service)
	}
	m.clients = m.allClients(m.sources)
	m.check("routing", usesExactlyItsBackends)
	m.checkSlowStart()
	m.checkPlannedStops()
	m.checkRoutes()
	m.checkEjection()
	m.checkWeights()

	m.applyRoutes()
	m.eachCell("rules in an outage", func(s *testSource, c testClient) { m.followsRules(t, s, c.to(s.service)) })
	m.control.kill()
	m.restartCaches()
	m.check("outage", usesExactlyItsBackends)
	m.check("weights in an outage", lastBackendGetsItsShare)
	m.check("rules in an outage", m.followsRules)
	if !t.Failed() && !strings.Contains(flag.Lookup("test.run").Value.String(), "/") {
		m.comparePage()
	}
}

// Without the control plane, only gateways hear of a pod's successor. The clients that can use them must lose no request.
func TestRuntime_ClientsFollowReplacedPodsDuringAnOutage(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	var pods *podCluster
	r := newMixedRegion(t, func(t *testing.T) *kubeRegion {
		pods = newPodCluster(t)
		return joinKubernetes(pods.node.Cluster, pods.cluster)
	})
	s := r.deployedSource("", "web", "--protocol", "http2", "--runtime", runtimeName, "--image", pods.image, "--", "/bin/testapp")
	s.resize(1)
	loads := map[string]*load{}
	for _, c := range r.allClients([]*testSource{s}) {
		if !slices.Contains([]string{"Consul API", "Traefik", "HAProxy sink"}, c.name) {
			c.to("web").awaitExactly(t, s.names())
			loads[c.name] = c.to("web").startLoad(t)
		}
	}
	r.control.kill()
	pods.kubectl("delete", "pod", pods.pods("web")[0].Name) // returns after the drain time
	for name, l := range loads {
		t.Log("Waiting for", name)
		l.waitMore(20)
	}
	r.control.start()
	r.must("deploy", "web", "--env", "LABEL=2")
	for name, l := range loads {
		t.Run(name, func(t *testing.T) {
			l.t = t
			l.finish()
		})
	}
}

// check runs a subtest for each cell of a behavior.
func (m *matrix) check(behavior string, f func(*testing.T, *testSource, route)) {
	m.behaviors = append(m.behaviors, behavior)
	m.eachCell(behavior, func(s *testSource, c testClient) {
		m.t.Run(behavior+"/"+s.name+"/"+c.name, func(t *testing.T) { f(t, s, c.to(s.service)) })
	})
	if m.t.Failed() {
		m.t.FailNow()
	}
}

func (m *matrix) eachCell(behavior string, f func(*testSource, testClient)) {
	for _, s := range m.sources {
		for _, c := range m.clients {
			if gapOf(s.name, c.name, behavior) < 0 {
				f(s, c)
			}
		}
	}
}

// sample counts n responses by instance. A failure counts under its text. For header, see exchange.
func (r route) sample(n int, header ...string) map[string]int {
	counts := map[string]int{}
	for range n {
		code, body, _ := r.exchange(http.MethodGet, "/", header...)
		if words := strings.Fields(body); code == http.StatusOK && len(words) > 1 {
			counts[words[1]]++
		} else {
			counts[fmt.Sprint(code, " ", body)]++
			break
		}
	}
	return counts
}

// awaitSample waits until a sample of n responses satisfies ok, twice in a row.
func (r route) awaitSample(t *testing.T, n int, description string, ok func(map[string]int) bool, header ...string) {
	t.Helper()
	var last map[string]int
	defer func() {
		if t.Failed() {
			t.Logf("last responses: %v", last)
		}
	}()
	eventually(t, description, func() bool {
		for range 2 {
			if last = r.sample(n, header...); !ok(last) {
				return false
			}
		}
		return true
	})
}

func usesExactlyItsBackends(t *testing.T, s *testSource, r route) { r.awaitExactly(t, s.names()) }

func (r route) awaitExactly(t *testing.T, want []string, header ...string) {
	t.Helper()
	r.awaitSample(t, 100, fmt.Sprint("requests reach exactly ", want), func(counts map[string]int) bool {
		return slices.Equal(slices.Sorted(maps.Keys(counts)), want)
	}, header...)
}

// checkSlowStart adds a fourth instance, which starts with a tenth of the others' weight.
func (m *matrix) checkSlowStart() {
	for _, s := range m.sources {
		m.must("set", s.service, "health.ramp=3600")
		s.resize(4)
	}
	m.check("slow start", func(t *testing.T, s *testSource, r route) {
		r.awaitSample(t, 200, "the new instance gets a small share", func(counts map[string]int) bool {
			return slices.Equal(slices.Sorted(maps.Keys(counts)), s.names()) && counts[s.backends[3].name] < 20 // equal shares are 50
		})
	})
	for _, s := range m.sources {
		m.must("set", s.service, "health.ramp=0")
	}
}

// checkPlannedStops removes one instance under load, and stops it once the clients have dropped it.
func (m *matrix) checkPlannedStops() {
	loads := map[route]*load{}
	for _, s := range m.sources {
		var running []*load
		for _, c := range m.clients {
			if gapOf(s.name, c.name, "planned stops") < 0 {
				loads[c.to(s.service)] = c.to(s.service).startLoad(m.t)
				running = append(running, loads[c.to(s.service)])
			}
		}
		s.resize(3)
		for _, l := range running {
			l.waitMore(20)
			l.stop()
		}
	}
	m.check("planned stops", func(t *testing.T, s *testSource, r route) {
		loads[r].t = t
		loads[r].finish()
		usesExactlyItsBackends(t, s, r)
	})
}

// checkEjection makes one instance fail its health check. It still answers requests, so no retry can hide it.
func (m *matrix) checkEjection() {
	for _, s := range m.sources {
		route{s.backends[0].address, ""}.request(http.MethodGet, "/check?fail")
		s.ejected, s.backends = s.backends[:1], s.backends[1:]
	}
	for _, s := range m.sources {
		m.awaitRotation(s)
	}
	m.check("ejection", usesExactlyItsBackends)
}

// checkWeights adds a second source with one instance, and gives it 70% of the traffic.
func (m *matrix) checkWeights() {
	peer := m.startBackend("peer", "10.9.0.1:8000")
	for _, s := range m.sources {
		m.must("set", s.service, "endpoints-", fmt.Sprintf("sources=[{name: own, weight: 1, %s}, {name: peer, static: {endpoints: [%q]}}]", s.selector(), peer.address))
	}
	for _, s := range m.sources {
		m.awaitHealthy(s.service, "peer")
		m.must("traffic", s.service, "own=30", "peer=70", "--no-wait")
		s.backends = append(s.backends, peer)
	}
	m.check("weights", lastBackendGetsItsShare)
}

func lastBackendGetsItsShare(t *testing.T, s *testSource, r route) {
	peer := s.backends[len(s.backends)-1]
	r.awaitSample(t, 300, "the peer gets 70%", func(counts map[string]int) bool {
		return slices.Equal(slices.Sorted(maps.Keys(counts)), s.names()) && math.Abs(float64(counts[peer.name])/300-0.7) < 0.08
	})
}

// awaitRotation waits until the published view has exactly the source's backends in rotation.
func (m *matrix) awaitRotation(s *testSource) {
	m.t.Helper()
	eventually(m.t, s.service+" has its instances in rotation", func() bool {
		if m.run("resolve", s.service).code != 0 {
			return false
		}
		n := 0
		for _, e := range query[pb.ResolveResponse](m.fixture, "resolve", s.service).GetEndpoints() {
			n += min(int(e.GetWeight()), 1)
		}
		return n == len(s.backends)
	})
}

func (m *matrix) comparePage() {
	var page strings.Builder
	page.WriteString("# Compatibility of sources and clients\n\n" +
		"`TestCompatibility` generates this page. For each [source](sources.md) and client, it checks " +
		"these behaviors:\n" + strings.Join(m.behaviors, ", ") + ". In the outage, the control plane is down, and the agent and gateway restart. AWS is emulated.\n\n| Client |")
	for _, s := range m.sources {
		page.WriteString(" " + s.name + " |")
	}
	page.WriteString("\n|---|" + strings.Repeat("---|", len(m.sources)))
	for _, c := range m.clients {
		page.WriteString("\n| " + c.name + " |")
		for _, s := range m.sources {
			var missing []string
			for _, behavior := range m.behaviors {
				if i := gapOf(s.name, c.name, behavior); i >= 0 {
					missing = append(missing, fmt.Sprintf("(%d)", i+1))
				}
			}
			slices.Sort(missing)
			page.WriteString(strings.TrimSuffix(" All but "+strings.Join(slices.Compact(missing), ", "), " but ") + " |")
		}
	}
	page.WriteString("\n\n")
	for i, g := range gaps {
		fmt.Fprintf(&page, "%d. **No %s.** %s\n", i+1, strings.Join(g.behaviors, ", "), g.reason)
	}
	const otherSections = "\n## Releases and mirrors\n" // other tests cover them
	old, err := os.ReadFile(compatibilityPage)
	_, rest, _ := strings.Cut(string(old), otherSections)
	page.WriteString(otherSections + rest)
	if os.Getenv(updateEnv) != "" {
		if err := os.WriteFile(compatibilityPage, []byte(page.String()), 0o644); err != nil {
			m.t.Fatal(err)
		}
	} else if err != nil || string(old) != page.String() {
		m.t.Errorf("%s is out of date (%v); run this test with %s=1", compatibilityPage, err, updateEnv)
	}
}
