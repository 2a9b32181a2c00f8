package evaluate

import (
	"fmt"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// callers are reporters that call every instance each second.
type callers struct {
	*pipeline
	reporters []*outcome.Stream
	sequence  uint64
}

func (p *pipeline) newCallers(n int) *callers {
	c := &callers{pipeline: p}
	for i := range n {
		c.reporters = append(c.reporters, outcometest.NewStream(fmt.Sprint("caller ", i)))
	}
	if n == 1 { // only a gateway can eject an instance on its own
		c.reporters[0] = outcometest.NewStream("gateway/g")
	}
	return c
}

// call simulates n seconds in which each caller sends per requests per second to each instance. share
// returns the failure percentage.
func (c *callers) call(n, per int, share func(caller int, x registry.Instance) int) {
	for i := range n {
		if i%5 == 0 {
			c.probeAll(good)
		}
		c.sequence++
		for r, reporter := range c.reporters {
			b := outcometest.Batch{Sequence: c.sequence}
			for _, x := range c.inRotation() {
				failed := 0
				for k := range per { // spread evenly over the seconds
					if at := (int(c.sequence)*per + k + r*37 + int(x.NumericID)*11) * 61; at%100 < share(r, x) {
						failed++
					}
				}
				b.Instances = append(b.Instances, outcometest.Counts{Instance: x.NumericID, OK: uint32(per - failed), Failed: uint32(failed)})
			}
			c.relay.Add(reporter, b)
		}
		c.tick()
	}
}

// inRotation returns the instances that receive traffic.
func (c *callers) inRotation() (rows []registry.Instance) {
	for x := range c.Health("s").Statuses(true) {
		if x.Verdict != view.Ineligible {
			rows = append(rows, x.Instance)
		}
	}
	return rows
}

func noFailures(int, registry.Instance) int { return 0 }

func (p *pipeline) ejectedIDs() (ids []string) {
	for x := range p.Health("s").Statuses(true) {
		if x.Verdict == view.Ineligible {
			ids = append(ids, x.ID)
		}
	}
	return ids
}

func (p *pipeline) wantNoEjections(t *testing.T) {
	t.Helper()
	for _, tr := range p.history {
		if tr.To == eligibility.Ineligible {
			t.Errorf("%s was ejected at tick %d: %s", tr.Instance, tr.Tick, tr.Explain().Reason)
		}
	}
}

func TestOutcomes_GrayFailureDegradesThenEjects(t *testing.T) {
	for reporters, want := range map[int][]eligibility.Verdict{
		1:  {eligibility.Eligible, eligibility.Degraded, eligibility.Ineligible},
		40: {eligibility.Eligible, eligibility.Ineligible}, // their first seconds are conclusive
	} {
		t.Run(fmt.Sprint(reporters, " reporters"), func(t *testing.T) {
			p := newPipeline(3, "a", "b")
			c := p.newCallers(reporters)
			c.call(60, 10, noFailures)
			c.call(30, 10, func(_ int, x registry.Instance) int {
				if x.ID == "a-001" {
					return 33
				}
				return 0
			})
			seen := []eligibility.Verdict{}
			for _, tr := range p.history {
				if tr.Instance == "a-001" {
					seen = append(seen, tr.To)
				} else if tr.To != eligibility.Eligible {
					t.Errorf("%s became %s: %s", tr.Instance, tr.To, tr.Explain().Reason)
				}
			}
			if !slices.Equal(seen, want) {
				t.Errorf("verdicts = %v, want %v", seen, want)
			}
		})
	}
}

func TestOutcomes_UniformErrorsChangeNoVerdict(t *testing.T) {
	for _, share := range []int{5, 40, 100} {
		p := newPipeline(4, "a", "b", "c")
		c := p.newCallers(20)
		c.call(30, 5, noFailures)
		c.call(120, 5, func(int, registry.Instance) int { return share })
		p.wantNoEjections(t)
		for _, tr := range p.history {
			if tr.From != eligibility.Unknown {
				t.Errorf("%d%% everywhere: %s became %s: %s", share, tr.Instance, tr.To, tr.Explain().Reason)
			}
		}
	}
}

func TestOutcomes_FloodingCallerCannotEject(t *testing.T) {
	p := newPipeline(3, "a")
	c := p.newCallers(20)
	c.call(30, 1, noFailures)
	malicious := outcometest.NewStream("liar")
	for i := range uint64(60) {
		p.relay.Add(malicious, outcometest.Batch{Sequence: i + 1, Instances: []outcometest.Counts{{Instance: 1, Failed: 200_000}, {Instance: 2, OK: 10}, {Instance: 3, OK: 10}}})
		c.call(1, 1, noFailures)
	}
	p.wantNoEjections(t)
}

func TestOutcomes_CallersFailingEverywhereCannotEject(t *testing.T) {
	p := newPipeline(3, "a", "b")
	c := p.newCallers(30)
	c.call(30, 3, noFailures)
	c.call(120, 3, func(caller int, _ registry.Instance) int {
		if caller < 10 { // the zone that is cut off
			return 100
		}
		return 0
	})
	p.wantNoEjections(t)
}

func TestOutcomes_PartitionedMinorityCannotEject(t *testing.T) {
	p := newPipeline(3, "a", "b")
	c := p.newCallers(30)
	c.call(30, 3, noFailures)
	c.call(60, 3, func(caller int, x registry.Instance) int {
		if caller < 3 && x.Zone == "b" { // a tenth of the callers cannot reach zone b
			return 100
		}
		return 0
	})
	p.wantNoEjections(t)
}

func TestGuard_FleetWideUnreadyTripsEveryZone(t *testing.T) {
	p := newPipeline(4, "a", "b", "c")
	p.run(60, good)
	p.published(t)
	for _, x := range p.records() {
		p.ingest.AddSelfReport(x.NumericID, eligibility.SelfReport{}, nil)
	}
	p.tick()
	out := p.Publish("s", false)
	if !out.Changed || len(out.ActivatedGuards) != 3 || out.View.InRotation() != 12 || !out.NoneHealthy {
		t.Errorf("%d trips, %d in rotation, NoneHealthy = %v; want 3, 12, true", len(out.ActivatedGuards), out.View.InRotation(), out.NoneHealthy)
	}
	for _, e := range out.View.Endpoints {
		if e.Verdict != view.Ineligible {
			t.Errorf("verdict of %s = %s, want ineligible", e.ID, e.Verdict)
		}
	}
}

func TestGuard_ServesQuarantinedFleet(t *testing.T) {
	p := newPipeline(4, "a")
	p.run(60, good)
	quarantined := 0
	for range 12 {
		for _, ready := range []bool{false, true} {
			for i := range 50 {
				for _, x := range p.records() {
					p.ingest.AddSelfReport(x.NumericID, eligibility.SelfReport{Ready: ready}, nil)
				}
				if i%5 == 0 {
					p.probeAll(good)
				}
				for _, tr := range p.tick() {
					if tr.Quarantined {
						quarantined++
					}
				}
				if n := p.published(t).InRotation(); n != 4 {
					t.Fatalf("%d of 4 endpoints are left", n)
				}
				if ready && i == 40 {
					break
				}
			}
		}
	}
	if quarantined < 4 {
		t.Errorf("%d quarantines, want at least 4", quarantined)
	}
}

func TestAdvance_NoEvidenceKeepsReadyInstances(t *testing.T) {
	p := newPipeline(0)
	for i := range 6 { // ready under an earlier leader
		p.addInstance(registry.Instance{ID: fmt.Sprint("old-", i), Service: "s", Revision: "r", Zone: "a", Address: "127.0.0.1:1", Source: registry.Host, EverReady: true})
	}
	for range 300 {
		p.tick()
		if n := p.published(t).InRotation(); n != 6 {
			t.Fatalf("%d of 6 endpoints without any evidence", n)
		}
	}
	p.wantNoEjections(t)
}

func TestGuard_ServesSoleUnhealthyInstance(t *testing.T) {
	p := newPipeline(1, "a")
	p.run(60, good)
	p.published(t)
	p.run(10, func(registry.Instance) eligibility.ProbeResult { return eligibility.Refused })
	out := p.Publish("s", true)
	if out.View.InRotation() != 1 || !out.View.Zones[0].DegradedConfidence || !out.NoneHealthy {
		t.Errorf("view = %+v, NoneHealthy = %v, want a tripped guard and true", out.View, out.NoneHealthy)
	}
}

func TestStatic_EjectedOnlyByOutcomes(t *testing.T) {
	p := newPipeline(0)
	only := contract
	only.Profile = eligibility.SignalSet{Outcomes: true}
	p.SetService("s", only, policy.FractionGuard{})
	for i := range 3 {
		row := p.addInstance(registry.Instance{ID: fmt.Sprint("api-", i), Service: "s", Revision: "r", Address: "https://api.example", Source: registry.Static, EverReady: true})
		p.ingest.SetInstance(evidence.Instance{NumericID: row.NumericID, ID: row.ID, Service: "s", Profile: only.Profile})
	}
	p.run(300, nil)
	v := p.published(t)
	if len(v.Endpoints) != 3 || v.Endpoints[0].Verdict != view.Eligible || !v.Endpoints[0].HealthUnknown {
		t.Fatalf("without traffic: %+v", v.Endpoints)
	}
	c := p.newCallers(5)
	c.call(20, 5, func(_ int, x registry.Instance) int {
		if x.ID == "api-0" {
			return 100
		}
		return 0
	})
	if out := p.ejectedIDs(); len(out) != 1 || out[0] != "api-0" {
		t.Errorf("ejected %v, want [api-0]", out)
	}
}

func TestDependency_SharedOnlyLowersWeights(t *testing.T) {
	p := newPipeline(3, "a", "b")
	with := contract
	with.Dependencies = []eligibility.Dependency{{Name: "db"}}
	p.SetService("s", with, policy.FractionGuard{})
	p.run(60, good)
	for range 60 {
		for _, x := range p.records() {
			p.ingest.AddSelfReport(x.NumericID, eligibility.SelfReport{Ready: true, Dependencies: []eligibility.Permille{1000}}, nil)
		}
		p.run(1, good)
	}
	p.wantNoEjections(t)
	for _, x := range p.published(t).Endpoints {
		if x.Weight != 100 {
			t.Errorf("weight of %s = %d, want 100", x.ID, x.Weight)
		}
	}
}

func TestDependency_MisdeclaredCannotDrainService(t *testing.T) {
	p := newPipeline(3, "a", "b")
	no, with := false, contract
	with.Dependencies = []eligibility.Dependency{{Name: "db", Effect: eligibility.EffectUnready, Shared: &no}}
	p.SetService("s", with, policy.FractionGuard{})
	p.run(60, good)
	p.published(t)
	for _, x := range p.records() {
		p.ingest.AddSelfReport(x.NumericID, eligibility.SelfReport{Ready: true, Dependencies: []eligibility.Permille{1000}}, nil)
	}
	p.tick()
	if n := p.published(t).InRotation(); n != 6 {
		t.Errorf("%d of 6 endpoints are left", n)
	}
}

func TestReadmission_FailedHalfOpenTestsLeadToQuarantine(t *testing.T) {
	p := newPipeline(4, "a")
	c := p.newCallers(10)
	c.call(30, 5, noFailures)
	quarantined := false
	for range 400 {
		c.call(1, 5, func(_ int, x registry.Instance) int {
			if x.ID == "a-000" {
				return 100
			}
			return 0
		})
		for _, tr := range p.history {
			quarantined = quarantined || tr.Quarantined && tr.Instance == "a-000"
		}
	}
	if !quarantined {
		t.Error("not quarantined after 400s of failed half-open tests")
	}
	for _, x := range p.ejectedIDs() {
		if x != "a-000" {
			t.Errorf("healthy instance %s was ejected", x)
		}
	}
}
