package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// startFailover starts a leader in region eu, with four instances of service s. Services s and remote
// fail over to us.
func (r *fixture) startFailover() *runningEngine {
	r.region = "eu"
	for _, name := range []string{"s", "remote"} {
		w := store.Write{Key: store.Key{Kind: policy.Kind.Name, Name: name}, Body: []byte(`{"failover": {"regions": ["us"]}}`)}
		if _, err := r.store.Apply(r.t.Context(), store.Transaction{ID: name, Writes: []store.Write{w}}); err != nil {
			r.t.Fatal(err)
		}
	}
	r.hosts.run(4)
	l := r.startLeader()
	time.Sleep(10*time.Second + 300*time.Millisecond) // between ticks
	return l
}

func (r *fixture) addPeer() {
	healthy := federation.PeerService{HealthyPercent: 100}
	r.federation.Update(func(s *federation.State) {
		s.Peers = map[string]federation.Peer{"us": {
			Gateways: []string{"10.1.0.1:443"}, AdmitPercent: 100, Services: map[string]federation.PeerService{"s": healthy, "remote": healthy},
		}}
	})
}

// wantRegions checks the published health and admitted percentage of each region.
func (r *fixture) wantRegions(l *runningEngine, service, want string) {
	r.t.Helper()
	var got []string
	if v := l.View(service); v != nil {
		for _, x := range v.Failover.Regions {
			got = append(got, fmt.Sprintf("%s:%d/%d", x.Name, x.HealthyPercent, x.AdmitPercent))
		}
	}
	if fmt.Sprint(got) != want {
		r.t.Errorf("regions of %s = %v, want %s", service, got, want)
	}
}

func (r *fixture) wantFailoverAlert(l *runningEngine, service string, reason alert.Reason, want bool) {
	r.t.Helper()
	if got := slices.ContainsFunc(l.ServiceAlerts(service), func(a alert.Alert) bool { return a.Reason == reason }); got != want {
		r.t.Errorf("%s has alert %s = %t, want %t", service, reason, got, want)
	}
}

func TestFailover_PublishesChangesAtOnce(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startFailover()
		defer l.stop()
		r.wantRegions(l, "s", "[eu:100/100 us:0/100]")
		r.wantFailoverAlert(l, "s", condition.FailoverUnavailable.Reason, true)

		r.addPeer()
		time.Sleep(2 * urgentPublishInterval)
		r.wantRegions(l, "s", "[eu:100/100 us:100/100]")
		r.wantRegions(l, "remote", "[eu:0/100 us:100/100]")

		r.federation.Update(func(s *federation.State) {
			s.Evacuations = []federation.Evacuation{{Region: "us", AdmitPercent: 25}}
			s.Signal = federation.Signal{Sequence: 1, Regions: map[string]federation.RegionSignal{"eu": {Off: true, OffSequence: 1}}}
		})
		time.Sleep(2 * urgentPublishInterval)
		r.wantRegions(l, "s", "[eu:100/0 us:100/25]")

		time.Sleep(2 * cleanupInterval * time.Second)
		r.wantRegions(l, "remote", "[eu:0/0 us:100/25]")
		r.wantFailoverAlert(l, "s", condition.FailoverUnavailable.Reason, false)
		r.wantFailoverAlert(l, "s", condition.SpillingToRegion.Reason, false)
		r.wantFailoverAlert(l, "remote", condition.SpillingToRegion.Reason, false)
	})
}

func TestFailover_NewLeaderKeepsEvacuationAndHealth(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.addPeer()
		l := r.startFailover()
		for _, id := range []string{"i1", "i2", "i3"} {
			r.hosts.set(id, fleet.InstanceUnhealthy)
		}
		time.Sleep(5 * time.Second)
		r.wantRegions(l, "s", "[eu:25/100 us:100/100]") // although the fraction guard keeps all four
		r.wantFailoverAlert(l, "s", condition.SpillingToRegion.Reason, true)
		r.hosts.run(4)
		time.Sleep(time.Minute)
		r.wantFailoverAlert(l, "s", condition.SpillingToRegion.Reason, false)
		l.stop()

		r.federation.Update(func(s *federation.State) { s.Evacuations = []federation.Evacuation{{Region: "eu"}} })
		r.hostLister = noHosts{}
		l = r.startLeader()
		defer l.stop()
		for range 60 {
			if time.Sleep(500 * time.Millisecond); l.View("s") != nil {
				r.wantRegions(l, "s", "[eu:100/0 us:100/100]")
			}
			if got := l.HealthyPercent("s"); got != 100 {
				t.Fatalf("HealthyPercent = %d before hosts reconnect, want 100", got)
			}
		}
		r.wantRegions(l, "s", "[eu:100/0 us:100/100]")
	})
}

type noHosts struct{}

func (noHosts) States() []fleet.HostState { return nil }
func (noHosts) Changed() <-chan struct{}  { return nil }

func TestCensus_AppliesNewPolicyBeforeTheNextTick(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startFailover()
		defer l.stop()
		for i, body := range []string{`{}`, `{"failover": {"regions": ["us"]}}`} {
			w := store.Write{Key: store.Key{Kind: policy.Kind.Name, Name: "s"}, Body: []byte(body), Unconditional: true}
			if _, err := r.store.Apply(t.Context(), store.Transaction{ID: body, Writes: []store.Write{w}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Millisecond)
			services, _, _ := l.Census()
			if f := services[len(services)-1].View.Failover; f.Enabled() != (i == 1) || f.Enabled() && f.Regions[0].HealthyPercent != 100 {
				t.Errorf("policy %s: failover = %+v", body, f)
			}
			time.Sleep(3 * time.Second)
		}
	})
}
