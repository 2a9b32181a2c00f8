//go:build slow

package e2e

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestStandbys_DeployAndFailOver(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--zones", "a,b", "--min-ready", "200ms")
	awaitPrimary := func(revision string, standbys int32) {
		t.Helper()
		eventually(t, fmt.Sprintf("%s has a primary and %d standbys", revision, standbys), func() bool {
			s := query[pb.GetStatusResponse](w, "status", "db")
			running := slices.DeleteFunc(s.GetInstances(), func(i *pb.InstanceStatus) bool { return i.GetState() == "exited" })
			code, body, _ := w.get("db", "/primary")
			return s.GetHealth().GetState() == pb.HealthState_HEALTH_STATE_READY && s.GetHealth().GetStandby() == standbys &&
				len(running) == int(standbys)+1 && len(s.GetAlerts()) == 0 && code == http.StatusOK && strings.HasPrefix(body, revision)
		})
	}
	w.must("deploy", "db", "--instances", "3", "--readiness", "follow", "--env", "ELECTION="+filepath.Join(t.TempDir(), "lock"),
		"--readiness-probe", "httpGet.path=/primary,periodSeconds=1", "--", testapp)
	awaitPrimary("db-00001", 2)
	t.Log(w.must("status", "db").stdout)
	w.must("deploy", "db", "--env", "V=2")
	awaitPrimary("db-00002", 2)
	w.must("scale", "db", "4")
	awaitPrimary("db-00002", 3)
	w.must("restart", "db")
	awaitPrimary("db-00002", 3)
	w.must("rollback", "db")
	awaitPrimary("db-00001", 3)

	t.Log("without an exclusive handover")
	w.must("deploy", "solo", "--readiness", "follow", "--handover", "", "--instances", "2", "--env", "ELECTION="+filepath.Join(t.TempDir(), "lock"),
		"--readiness-probe", "httpGet.path=/primary,periodSeconds=1", "--", testapp)
	before := w.status("solo").Instances
	w.must("restart", "solo")
	eventually(t, "the old processes are gone, and there is a primary", func() bool {
		code, _, _ := w.get("solo", "/primary")
		return code == http.StatusOK && !slices.ContainsFunc(before, func(i instance) bool { return alive(i.Pid) })
	})
	if r := w.run("deploy", "solo", "--ready-timeout", "10s"); !strings.Contains(r.all(), "--handover exclusive") {
		t.Errorf("a revision that cannot get a primary is not told why:\n%s", r.all())
	}
	if code, body, _ := w.get("solo", "/primary"); code != http.StatusOK {
		t.Errorf("after the failed deploy: %d %s", code, body)
	}
}

// With two instances, the second may get the request once the first has had time to return.
func TestRetries_PoisonousRequestSparesAnInstance(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	for _, n := range []int{2, 3, 4} {
		for _, client := range []string{"envoy", "gateway"} {
			name := fmt.Sprint(client, n)
			args := []string{"deploy", name, "--instances", fmt.Sprint(n), "--no-auto-rollback", "--", testapp}
			if client == "gateway" && n > 2 { // it would otherwise spare a replacement instead of one of the first instances
				args = append(args, "-slow-start", "5s")
			}
			c.must(args...)
			r := route{c.gateway, name + ".localhost"}
			if client == "envoy" {
				r = c.startClients([]clientKind{{"envoy", name, "delta"}})[0].route
			}
			awaitAll := func() (live []instance) {
				eventually(t, name+" uses all instances", func() bool {
					used := map[string]bool{}
					for range 10 * n {
						if code, body := r.send(http.MethodGet); code == http.StatusOK {
							used[body] = true
						}
					}
					live = slices.DeleteFunc(c.status(name).Instances, func(i instance) bool { return i.State != "live" })
					return len(used) == n && len(live) == n
				})
				return live
			}

			before, start := awaitAll(), time.Now()
			code, _ := r.request(http.MethodGet, "/die")
			took := time.Since(start)
			time.Sleep(time.Second) // for the last one to exit
			left := slices.DeleteFunc(before, func(i instance) bool { return !alive(i.Pid) })
			replaced := slices.ContainsFunc(c.status(name).Instances, func(i instance) bool { return i.Restarts > 0 && i.State == "live" })
			t.Logf("%s: status %d after %v, %d of the first instances left, replacement live: %t", name, code, took, len(left), replaced)
			if code < http.StatusInternalServerError || len(left) == 0 && (n > 2 || took < 3*time.Second && client == "envoy") {
				t.Errorf("%s lost its last instance", name)
			}

			victim, results := awaitAll()[0], make(chan int)
			for range 4 * n {
				go func() {
					code, _ := r.request(http.MethodGet, "/sleep?for=1h&instance="+victim.ID)
					results <- code
				}()
			}
			time.Sleep(time.Second) // some requests are now waiting at the victim
			if err := syscall.Kill(victim.Pid, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			for range 4 * n {
				if code := <-results; code != http.StatusOK {
					t.Errorf("%s: a request got status %d when one instance crashed", name, code)
				}
			}
			c.must("delete", name)
		}
	}
}

func TestXDS_SleepingServiceKeepsItsRequests(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	c.must("deploy", "payments", "--min-instances", "0", "--max-instances", "2", "--idle-timeout", "10s", "--", testapp)
	envoy := c.startClients([]clientKind{{"envoy", "payments", "delta"}})[0]
	for _, host := range []string{"payments", "payments.", "Payments", "payments:80", "payments.localhost", "payments.fairlead.internal"} {
		if r := c.run("deploy", "dev-x", "--host-name", host, "--", testapp); !strings.Contains(r.stderr, "host name") {
			t.Errorf("the host name %s was not refused: %s", host, r.all())
		}
	}
	c.must("deploy", "dev-x", "--", testapp)
	eventually(t, "payments sleeps", func() bool {
		return query[pb.GetStatusResponse](c.fixture, "status", "payments").GetHealth().GetReasonCode() == "ScaledToZero"
	})
	load := envoy.route.startLoad(t)
	load.waitMore(60)
	if seen := load.finish(); len(seen) != 1 || seen["payments-00001"] == 0 {
		t.Errorf("responses by revision: %v", seen)
	}
}

// A release adds an endpoint, which the baseline answers with 404. All requests pass through Envoy.
func TestXDS_NewEndpointIsNotRolledBack(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t, "--rollback-window", "70s")
	var all sync.WaitGroup
	for name, tc := range map[string]struct{ ownListener, outage bool }{
		"healthy": {}, "outage": {outage: true}, "own-healthy": {ownListener: true}, "own-outage": {true, true},
	} {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				own := *c.fixture
				own.t = t
				c := &xdsCluster{&own, c.server, c.xds}
				c.must("deploy", name, "--", testapp)
				viaEnvoy, kind := own, clientKind{"envoy", name, "delta"}
				envoy := c.startClient(kind, "--workload", "shop")
				if tc.ownListener {
					envoy.kill()
					envoy = c.runClient(kind, envoy.route.address, c.withOwnListener(envoy))
				}
				envoy.route.waitFor(t, http.StatusOK, name)
				viaEnvoy.gateway = envoy.route.address
				r := &releasedService{fixture: &viaEnvoy, service: name}
				r.request("/")
				time.Sleep(15 * time.Second) // of requests to the first revision
				outage := filepath.Join(t.TempDir(), "outage")
				c.must("deploy", name, "--env", "FEATURE=40ms", "--env", "OUTAGE="+outage)
				envoy.route.waitFor(t, http.StatusOK, name+"-00002")
				if tc.outage {
					if err := os.WriteFile(outage, nil, 0o600); err != nil {
						t.Fatal(err)
					}
				}
				r.request("/new")
				var rollout *pb.Rollout
				for end := time.Now().Add(100 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Second) {
					rollout = query[pb.GetStatusResponse](&own, "status", name).GetRollout()
				}
				t.Logf("%s (%s) after %d responses with status 404: %s", rollout.GetPhase(), rollout.GetReasonCode(), r.notFound.Load(), rollout.GetMessage())
				if rollout.GetPhase() == "RolledBack" || !tc.outage && r.notFound.Load() > 0 {
					t.Error("the healthy release was harmed")
				}
			})
		})
	}
	all.Wait()
}

// withOwnListener returns the path of a copy of an Envoy's configuration that has a static listener.
func (c *xdsCluster) withOwnListener(x *xdsClient) string {
	var config, listener map[string]any
	text, err := os.ReadFile(x.config)
	host, port, _ := strings.Cut(x.route.address, ":")
	err = cmp.Or(err, yaml.Unmarshal(text, &config), yaml.Unmarshal(fmt.Appendf(nil, `
address: {socket_address: {address: %s, port_value: %s}}
filter_chains:
- filters:
  - name: http
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: own
      rds: {route_config_name: %s, config_source: {ads: {}}}
      http_filters: [{name: router, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}}]
`, host, port, x.service), &listener))
	if err != nil {
		c.t.Fatal(err)
	}
	field := func(m any, name string) map[string]any { return m.(map[string]any)[name].(map[string]any) }
	field(config, "static_resources")["listeners"] = []any{listener}
	delete(field(field(field(config, "node"), "metadata"), "fairlead"), "listeners")
	if text, err = yaml.Marshal(config); err != nil {
		c.t.Fatal(err)
	}
	return c.writeTemp("own.yaml", string(text))
}
