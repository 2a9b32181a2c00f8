package xds_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	logdatav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

// attempt holds the arguments of logEntry.
type attempt struct{ common, response string }

const sentAtOnce = `"timeToLastUpstreamTxByte":"0.001s",`

var (
	prompt    = attempt{sentAtOnce + `"timeToFirstUpstreamRxByte":"0.004s"`, `"responseCode":200`}
	sluggish  = attempt{sentAtOnce + `"timeToFirstUpstreamRxByte":"0.9s"`, `"responseCode":200`}
	failed    = attempt{prompt.common, `"responseCode":500`}
	abandoned = attempt{sentAtOnce + `"duration":"2s"`, ""}
	overdue   = attempt{sentAtOnce + `"accessLogType":"UpstreamPeriodic"`, ""}
)

// connectInZone connects an Envoy of service "a".
func (c *cluster) connectInZone(server, token, zone string) *client {
	n := newNode(token, "a")
	n.Id, n.Locality = n.Id+zone, &corev3.Locality{Zone: zone}
	x := c.connect(server, true, n)
	x.acceptAll()
	return x
}

// shares returns the fraction of requests that the client sends to each IP address of service "a".
func (x *client) shares() map[string]float64 {
	shares, total := map[string]float64{}, 0.0
	for _, l := range x.resources["EDS"]["a"].(*endpointv3.ClusterLoadAssignment).GetEndpoints() {
		for _, e := range l.GetLbEndpoints() {
			if weight := float64(e.GetLoadBalancingWeight().GetValue()); l.GetPriority() == 0 && e.GetHealthStatus() == corev3.HealthStatus_HEALTHY {
				shares[e.GetEndpoint().GetAddress().GetSocketAddress().GetAddress()], total = weight, total+weight
			}
		}
	}
	for ip := range shares {
		shares[ip] /= total
	}
	return shares
}

// drive sends 30 requests a second by the client's weights, and logs them a second later as Envoy does.
// It returns the fraction that were not answered promptly.
func (x *client) drive(server string, seconds int, random *rand.Rand, respond func(ip string) attempt) (bad float64) {
	return x.driveAt(30, server, seconds, random, respond)
}

func (x *client) driveAt(rate int, server string, seconds int, random *rand.Rand, respond func(ip string) attempt) (bad float64) {
	for range seconds {
		end, shares := time.Now().Add(time.Second), x.shares()
		var entries []*logdatav3.HTTPAccessLogEntry
		for range rate {
			point := random.Float64()
			for _, ip := range slices.Sorted(maps.Keys(shares)) {
				if point -= shares[ip]; point >= 0 {
					continue
				}
				a := respond(ip)
				entry := logEntry(x.c.t, a.common, a.response)
				entry.CommonProperties.UpstreamRemoteAddress = port80(ip)
				if entries = append(entries, entry); a != prompt {
					bad++
				}
				break
			}
		}
		if err := x.c.sendLog(server, x.node, entries...); err != nil {
			x.c.t.Fatal(err)
		}
		x.acceptAll()
		time.Sleep(time.Until(end))
	}
	return bad / float64(rate*seconds)
}

// zonedEndpoints returns the instances 1 to n in zone x, and as many more in zone y.
func zonedEndpoints(n int) (out []view.Endpoint) {
	for i := range 2 * n {
		e := endpoint(i + 1)
		e.Zone = []string{"x", "y"}[i/n]
		out = append(out, e)
	}
	return out
}

func TestFeedback_EnvoyAvoidsBadInstances(t *testing.T) {
	for name, tt := range map[string]struct {
		perZone, bad  int // the first instances of zone x are bad
		symptom       attempt
		rate          float64
		server, token string
		controlDown   bool
	}{
		"hung":                     {3, 1, abandoned, 1, "agent", "web-token", false},
		"hung without control":     {3, 1, abandoned, 1, "agent", "web-token", true},
		"hung without a timeout":   {3, 1, overdue, 1, "agent", "web-token", true},
		"hung, anonymous":          {3, 1, abandoned, 1, "agent", "", false},
		"hung, through a relay":    {3, 1, abandoned, 1, "relay", "web-token", false},
		"hung, one of two":         {2, 1, abandoned, 1, "agent", "web-token", true},
		"hung, alone in its zone":  {1, 1, abandoned, 1, "agent", "web-token", true},
		"hung, most of its zone":   {3, 2, abandoned, 1, "agent", "web-token", true},
		"slow":                     {3, 1, sluggish, 1, "agent", "web-token", true},
		"fails 40% of its results": {3, 1, failed, 0.4, "agent", "web-token", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, random := newCluster(t), rand.New(rand.NewPCG(1, 2))
				c.publish("a", view.Attributes{}, zonedEndpoints(tt.perZone)...)
				c.startAgent(t.TempDir(), "leader")
				c.startRelay()
				x, other := c.connectInZone(tt.server, tt.token, "x"), c.connectInZone(tt.server, "job-token", "x")
				normal := x.shares()
				healthy := func(string) attempt { return prompt }
				faulty := func(ip string) attempt {
					if int(ip[len(ip)-1]-'0') <= tt.bad && random.Float64() < tt.rate {
						return tt.symptom
					}
					return prompt
				}
				x.drive(tt.server, 5, random, healthy)
				if tt.controlDown {
					c.stop("leader")
				}
				x.drive(tt.server, 15, random, faulty)
				if bad := x.drive(tt.server, 90, random, faulty); bad >= 0.01 {
					t.Errorf("%.1f%% of requests were affected after 15 s; the shares are %v", 100*bad, x.shares())
				}
				other.expect()
				if tt.server == "agent" && !tt.controlDown {
					_, loads := c.takeReports()
					reported := slices.ContainsFunc(loads, func(l *pb.RevisionLoad) bool { return l.GetAvoidedInstance() == "i1" })
					if reported != (tt.token != "") {
						t.Errorf("the penalty was reported: %t", reported)
					}
				}
				if x.drive(tt.server, 120, random, healthy); !maps.Equal(x.shares(), normal) {
					t.Errorf("the shares are %v after the recovery, want %v", x.shares(), normal)
				}
			})
		})
	}
}

func TestFeedback_QuietEnvoyNoticesRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, random := newCluster(t), rand.New(rand.NewPCG(1, 2))
		c.publish("a", view.Attributes{}, zonedEndpoints(2)...)
		c.startAgent(t.TempDir(), "leader")
		x := c.connectInZone("agent", "web-token", "x")
		normal := x.shares()
		firstFails := func(ip string) attempt { return map[bool]attempt{true: failed, false: prompt}[ip == "127.0.0.1"] }
		x.driveAt(3, "agent", 30, random, firstFails)
		if bad := x.driveAt(3, "agent", 300, random, firstFails); bad > 0.03 {
			t.Errorf("%.1f%% of requests failed", 100*bad)
		}
		if x.driveAt(3, "agent", 120, random, func(string) attempt { return prompt }); !maps.Equal(x.shares(), normal) {
			t.Errorf("the shares are %v after the recovery, want %v", x.shares(), normal)
		}
	})
}

func TestFeedback_KeepsSplitsAndIgnoresSharedFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, random, endpoints := newCluster(t), rand.New(rand.NewPCG(1, 2)), zonedEndpoints(3)
		endpoints[2].Revision, endpoints[5].Revision = "r2", "r2"
		c.publish("a", view.Attributes{Shares: []view.Share{{Percent: 80, Revisions: []string{"r1"}}, {Percent: 20, Revisions: []string{"r2"}}}}, endpoints...)
		c.startAgent(t.TempDir(), "leader")
		x := c.connectInZone("agent", "web-token", "x")
		normal := x.shares()
		if x.drive("agent", 15, random, func(string) attempt { return failed }); !maps.Equal(x.shares(), normal) {
			t.Errorf("the shares are %v while all instances fail, want %v", x.shares(), normal)
		}
		x.drive("agent", 15, random, func(ip string) attempt { return map[bool]attempt{true: failed, false: prompt}[ip == "127.0.0.1"] })
		if got := x.shares(); got["127.0.0.1"] > 0.04 || got["127.0.0.3"] < 0.199 || got["127.0.0.3"] > 0.201 {
			t.Errorf("the shares are %v, want a trickle for the first instance and 20%% for the third", got)
		}
	})
}

func TestFeedback_RefusedPodIsOmittedUntilItsSourceConfirmsIt(t *testing.T) {
	refused := attempt{common: `"responseFlags":{"upstreamConnectionFailure":true},
		"upstreamTransportFailureReason":"delayed connect error: Connection refused"`}
	for _, tt := range []struct {
		name                                         string
		ephemeral, unconfirmed, controlDown, omitted bool
	}{
		{name: "confirmed", ephemeral: true},
		{name: "source down", ephemeral: true, unconfirmed: true, omitted: true},
		{name: "control down", ephemeral: true, controlDown: true, omitted: true},
		{name: "fixed address", controlDown: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, pod := newCluster(t), endpoint(2)
				pod.Ephemeral = tt.ephemeral
				c.publish("a", view.Attributes{}, pod)
				c.startAgent(t.TempDir(), "leader")
				x := c.connectInZone("agent", "web-token", "x")
				expect := func(after int, omitted bool) {
					t.Helper()
					for range after {
						time.Sleep(time.Second)
						x.acceptAll()
					}
					if got := x.healthy("a"); (len(got) == 0) != omitted {
						t.Fatalf("Envoy has the endpoints %v", got)
					}
				}
				c.sendLog("agent", x.node, logEntry(t, refused.common, ""))
				expect(2, false) // the outage is noticed only after the refusal
				if c.publish("a", view.Attributes{Unconfirmed: tt.unconfirmed}, pod); tt.controlDown {
					c.stop("leader")
				}
				expect(2, tt.omitted)
				expect(400, tt.omitted)
				if tt.controlDown {
					c.startLeader()
				}
				c.publish("a", view.Attributes{}, pod)
				expect(60, false)
			})
		})
	}
}
