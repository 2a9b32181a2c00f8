package api

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHealth_AllCommandsAgree(t *testing.T) {
	t.Parallel()
	const (
		unknown  = fairleadv1.HealthState_HEALTH_STATE_UNKNOWN
		ready    = fairleadv1.HealthState_HEALTH_STATE_READY
		degraded = fairleadv1.HealthState_HEALTH_STATE_DEGRADED
		down     = fairleadv1.HealthState_HEALTH_STATE_DOWN
	)
	kill := func(w *fixture) { w.hosts[0] = hostWithSlots(false, time.Second, "a", "b") }
	revoke := func(w *fixture) {
		w.configure(func(c *Config) { c.Revocations = &identity.RevocationList{} })
		if err := w.config.Revocations.Add([]string{"service/hello"}); err != nil {
			t.Error(err)
		}
	}
	withVerdict := func(v view.Verdict, rule eligibility.Rule, healthUnknown bool) func(*fixture) {
		s := newInstanceStatus("i-a", v, rule, 0)
		s.HealthUnknown = healthUnknown
		return func(w *fixture) {
			w.configure(func(c *Config) { c.Discovery = &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{s}} })
		}
	}
	failProbes := func(doubt engine.ProbeDoubt) func(*fixture) {
		a := newInstanceStatus("i-a", view.Ineligible, eligibility.FailingProbes, view.FullWeight)
		b := newInstanceStatus("i-b", view.Ineligible, eligibility.FailingProbes, view.FullWeight)
		a.Revision, a.ProbeDoubt = "hello-00001", doubt
		return func(w *fixture) {
			w.configure(func(c *Config) {
				c.Discovery = &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{a, b}}
			})
		}
	}
	for name, tc := range map[string]struct {
		change  func(*fixture)
		state   fairleadv1.HealthState
		reason  health.Reason
		healthy int32
	}{
		"healthy": {func(*fixture) {}, ready, "", 2},
		"failed rollout": {func(w *fixture) {
			w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Failed))
			w.put(service.KindRevision.Name, "hello-00002", service.Revision{
				Name: "hello-00002", Number: 2, Service: "hello", Slots: []service.Slot{{ID: "c", Host: "h1"}},
			})
		}, ready, "", 2},
		"host killed":             {kill, unknown, health.ReasonHostUnreachable, 0},
		"host frozen":             {func(w *fixture) { w.hosts[0].SinceLastSeen = time.Minute }, unknown, health.ReasonHostUnreachable, 0},
		"control plane restarted": {func(w *fixture) { w.hosts = nil }, unknown, health.ReasonHostUnreachable, 0},
		"machine lost": {func(w *fixture) {
			kill(w)
			w.configure(func(c *Config) {
				c.Discovery = &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{
					newInstanceStatus("i-a", view.Ineligible, eligibility.FailingProbes, 0),
					newInstanceStatus("i-b", view.Ineligible, eligibility.FailingProbes, 0),
				}}
			})
		}, down, health.ReasonHostUnreachable, 0},
		"host retired": {func(w *fixture) {
			kill(w)
			w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1", Retired: true})
		}, down, health.ReasonInstancesNotRunning, 0},
		"host revoked": {func(w *fixture) {
			w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1"})
			w.configure(func(c *Config) { c.Revocations = &identity.RevocationList{} })
			if err := w.config.Revocations.Add([]string{"host/h1"}); err != nil {
				t.Error(err)
			}
		}, down, health.ReasonHostRevoked, 0},
		"identity revoked": {revoke, ready, "", 2},
		"identity revoked with mTLS": {func(w *fixture) {
			revoke(w)
			w.put(service.KindRevision.Name, "hello-00001", service.Revision{
				Name: "hello-00001", Service: "hello", State: service.RevisionServing, Template: workload.Template{MTLS: true},
				Slots: []service.Slot{{ID: "a", Host: "h1"}, {ID: "b", Host: "h1"}},
			})
		}, down, health.ReasonIdentityRevoked, 0},
		"restored routes withheld": {func(w *fixture) {
			w.hosts[0].Instances = nil
			w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello", Withheld: true})
		}, unknown, health.ReasonRestoring, 0},
		"one exited": {func(w *fixture) {
			w.hosts[0].Instances[0].State = fleet.InstanceExited
		}, degraded, health.ReasonInstancesNotRunning, 1},
		"one fails its readiness probe": {func(w *fixture) {
			w.hosts[0].Instances[0].State = fleet.InstanceUnhealthy
		}, degraded, health.ReasonInstancesUnhealthy, 1},
		"one is live between crashes": {func(w *fixture) {
			w.hosts[0].Instances[0].EarlyExits, w.hosts[0].Instances[0].LiveFor = 3, 5*time.Second
		}, degraded, health.ReasonCrashLoop, 1},
		"one recovered from a crash loop": {func(w *fixture) {
			w.hosts[0].Instances[0].EarlyExits, w.hosts[0].Instances[0].LiveFor = 3, fleet.StableAfter
		}, ready, "", 2},
		"one is live but not evaluated": {withVerdict(view.Unknown, eligibility.Starting, false), degraded, health.ReasonInstancesNotReady, 1},
		"one awaits a missing prober":   {withVerdict(view.Unknown, eligibility.Starting, true), unknown, health.ReasonNoEvidence, 1},
		"one has no evidence":           {withVerdict(view.Unknown, eligibility.NoRecentEvidence, true), unknown, health.ReasonNoEvidence, 1},
		"all fail probes":               {failProbes(engine.NoDoubt), down, health.ReasonInstancesUnhealthy, 0},
		"the prober is cut off":         {failProbes(engine.ProbersCutOff), unknown, health.ReasonProbersCutOff, 0},
		"only probes fail":              {failProbes(engine.RequestsSucceed), degraded, health.ReasonOnlyProbesFail, 0},
		"one ineligible": {func(w *fixture) {
			w.configure(func(c *Config) {
				c.Discovery = &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{
					newInstanceStatus("i-a", view.Ineligible, eligibility.FailingProbes, view.FullWeight),
				}}
			})
		}, degraded, health.ReasonInstancesUnhealthy, 1},
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, w *fixture) {
				w.seedServing()
				w.put(service.KindRevision.Name, "hello-00001", service.Revision{
					Name: "hello-00001", Service: "hello", State: service.RevisionServing,
					Slots: []service.Slot{{ID: "a", Host: "h1"}, {ID: "b", Host: "h1"}},
				})
				w.hosts = []fleet.HostState{hostWithSlots(true, 0, "a", "b")}
				tc.change(w)

				status := w.status()
				h := status.GetHealth()
				if h.GetState() != tc.state || h.GetReasonCode() != string(tc.reason) ||
					h.GetHealthy() != tc.healthy || h.GetDesired() != 2 {
					t.Errorf("health = %v, want %v %s %d/2", h, tc.state, tc.reason, tc.healthy)
				}
				explained, err := w.services.ExplainService(w.ctx,
					&fairleadv1.ExplainServiceRequest{Service: "hello"})
				if err != nil {
					t.Fatal(err)
				}
				listed, err := w.discovery.ListInstances(w.ctx,
					&fairleadv1.ListInstancesRequest{Service: "hello"})
				if err != nil {
					t.Fatal(err)
				}
				for command, got := range map[string]*fairleadv1.ServiceHealth{
					"get": w.summary().Health, "explain": explained.Health, "instances": listed.Health,
				} {
					if !proto.Equal(got, h) {
						t.Errorf("%s reports %v, but status reports %v", command, got, h)
					}
				}
			})
		})
	}
}

func TestHealth_ExpiredLeaseKeptByGuardIsUnhealthy(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(history.KindInstance.Name, "i1", leasedInstance("i1", "hello"))
		w.setSource("hello", ownership.Lease)
		w.configure(func(c *Config) {
			c.Discovery = &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{
				newInstanceStatus("i1", view.Eligible, eligibility.Serving, view.FullWeight),
				newInstanceStatus("i2", view.Ineligible, eligibility.LeaseExpired, view.FullWeight),
			}}
		})
		if h := w.summary().GetHealth(); h.GetHealthy() != 1 || h.GetUnhealthy() != 1 {
			t.Errorf("health = %v, want one healthy and one unhealthy instance", h)
		}
	})
}

func TestHealth_RevokedIdentityOfServiceThatIsNotDeployed(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(history.KindInstance.Name, "i1", leasedInstance("i1", "hello"))
		w.setSource("hello", ownership.Lease)
		w.configure(func(c *Config) {
			c.Revocations = &identity.RevocationList{}
			c.Discovery = &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{
				newInstanceStatus("i1", view.Eligible, eligibility.Serving, view.FullWeight),
			}}
		})
		if err := w.config.Revocations.Add([]string{"service/hello"}); err != nil {
			t.Fatal(err)
		}
		for mtls, want := range map[bool]health.Reason{false: "", true: health.ReasonIdentityRevoked} {
			p := policy.DefaultPolicy()
			p.MTLS = mtls
			w.put(policy.Kind.Name, "hello", p)
			if h := w.summary().GetHealth(); h.GetReasonCode() != string(want) {
				t.Errorf("mutual TLS = %t: health = %v, want the reason %q", mtls, h, want)
			}
		}
	})
}
