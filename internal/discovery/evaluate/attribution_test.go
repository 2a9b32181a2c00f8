package evaluate

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
	"github.com/fairlead-platform/fairlead/view"
)

// zonedCallers simulates many low-traffic callers with zone and revision labels.
type zonedCallers struct {
	*pipeline
	callers  []zonedCaller
	sequence uint64
}

type zonedCaller struct {
	*outcome.Stream
	from outcome.Caller
	// targetZones each get one request per second.
	targetZones []string
}

// newZonedCallers creates per callers in each zone, split between two revisions. Every third caller sends to
// all zones, the others only to their own.
func newZonedCallers(p *pipeline, per int, zones ...string) *zonedCallers {
	c := &zonedCallers{pipeline: p}
	for _, zone := range zones {
		for i := range per {
			x := zonedCaller{outcometest.NewStream(fmt.Sprint("caller/", zone, i)), outcome.Caller{Zone: zone, Revision: fmt.Sprint("shop-0000", i%2+1)}, []string{zone}}
			if i%3 == 0 {
				x.targetZones = zones
			}
			c.callers = append(c.callers, x)
		}
	}
	return c
}

// call simulates n seconds of round-robin requests.
func (c *zonedCallers) call(n int, fails func(outcome.Caller, registry.Instance) bool) {
	for i := range n {
		if i%5 == 0 {
			c.probeAll(good)
		}
		c.sequence++
		in := map[string][]registry.Instance{} // instances in rotation, by zone
		for x := range c.Health("s").Statuses(true) {
			if x.Verdict != view.Ineligible {
				in[x.Zone] = append(in[x.Zone], x.Instance)
			}
		}
		for r, caller := range c.callers {
			b := outcometest.Batch{Sequence: c.sequence, Caller: caller.from}
			for _, zone := range caller.targetZones {
				if len(in[zone]) == 0 {
					continue
				}
				x := in[zone][(int(c.sequence)+r/3)%len(in[zone])]
				row := outcometest.Counts{Instance: x.NumericID, OK: 1}
				if fails(caller.from, x) {
					row.OK, row.Failed = 0, 1
				}
				b.Instances = append(b.Instances, row)
			}
			c.relay.Add(caller.Stream, b)
		}
		c.tick()
	}
}

func failFromZone(zone string) func(outcome.Caller, registry.Instance) bool {
	return func(c outcome.Caller, _ registry.Instance) bool { return c.Zone == zone }
}

func TestAttribution_FailingCallerZone(t *testing.T) {
	p := newPipeline(4, "a", "b", "c")
	c := newZonedCallers(p, 48, "a", "b", "c")
	c.call(60, func(outcome.Caller, registry.Instance) bool { return false })
	c.call(60, failFromZone("b"))
	p.wantNoEjections(t)
	for _, tr := range p.history {
		if tr.From != eligibility.Unknown {
			t.Errorf("%s became %s: %s", tr.Instance, tr.To, tr.Explain().Reason)
		}
	}
	if attributions := p.ingest.FaultyCallers(); len(attributions) != 1 || attributions[0].Caller != "b" || attributions[0].IsRevision {
		t.Fatalf("attributions = %+v, want zone b", attributions)
	}
	explained := 0
	for x := range p.Health("s").Statuses(true) {
		for _, line := range x.Explanation.Signals {
			if strings.Contains(line, "ignoring callers in zone b") {
				explained++
			}
		}
	}
	if explained != 12 {
		t.Errorf("%d explanations mention zone b, want 12", explained)
	}
	c.call(30, func(outcome.Caller, registry.Instance) bool { return false })
	if attributions := p.ingest.FaultyCallers(); len(attributions) != 0 {
		t.Errorf("attributions after recovery = %+v, want none", attributions)
	}
}

func TestAttribution_FailingCallerRevision(t *testing.T) {
	p := newPipeline(4, "a", "b", "c")
	c := newZonedCallers(p, 48, "a", "b", "c")
	c.call(60, func(outcome.Caller, registry.Instance) bool { return false })
	c.call(60, func(from outcome.Caller, _ registry.Instance) bool { return from.Revision == "shop-00002" })
	p.wantNoEjections(t)
	if attributions := p.ingest.FaultyCallers(); len(attributions) != 1 || attributions[0].Caller != "shop-00002" || !attributions[0].IsRevision {
		t.Fatalf("attributions = %+v, want revision shop-00002", attributions)
	}
}

func TestAttribution_NoneForInstanceFailures(t *testing.T) {
	for name, fails := range map[string]func(outcome.Caller, registry.Instance) bool{
		"one instance":               func(_ outcome.Caller, x registry.Instance) bool { return x.ID == "b-001" },
		"one instance, for one zone": func(c outcome.Caller, x registry.Instance) bool { return c.Zone == "b" && x.ID == "b-001" },
		"all instances":              func(outcome.Caller, registry.Instance) bool { return true },
		"all instances of a zone":    func(_ outcome.Caller, x registry.Instance) bool { return x.Zone == "b" },
	} {
		p := newPipeline(4, "a", "b", "c")
		c := newZonedCallers(p, 48, "a", "b", "c")
		c.call(60, func(outcome.Caller, registry.Instance) bool { return false })
		c.call(20, fails)
		if attributions := p.ingest.FaultyCallers(); len(attributions) != 0 {
			t.Errorf("%s: attributions = %+v, want none", name, attributions)
		}
		if out := p.ejectedIDs(); name == "one instance" && len(out) != 1 {
			t.Errorf("%s: ejected %v, want one instance", name, out)
		}
	}
}

func TestAttribution_RefusedZoneDoesNotEjectEarly(t *testing.T) {
	p := newPipeline(4, "a", "b", "c")
	c := newZonedCallers(p, 48, "a", "b", "c")
	c.call(60, func(outcome.Caller, registry.Instance) bool { return false })
	for range 20 {
		c.sequence++
		if c.sequence%5 == 0 {
			p.probeAll(good)
		}
		for _, zone := range []string{"b", "a", "c"} { // zone b reports first
			for r, caller := range c.callers {
				if caller.from.Zone != zone {
					continue
				}
				b := outcometest.Batch{Sequence: c.sequence, Caller: caller.from}
				x := p.records()[(r+int(c.sequence))%12]
				b.Instances = []outcometest.Counts{{Instance: x.NumericID, OK: 1}}
				if zone == "b" {
					b.Instances[0] = outcometest.Counts{Instance: x.NumericID, Failed: 1, Refused: 1}
				}
				c.relay.Add(caller.Stream, b)
			}
			if ejected := p.applyEarly(); len(ejected) != 0 {
				t.Fatalf("unexpected early ejections: %+v", ejected)
			}
		}
		p.tick()
	}
	p.wantNoEjections(t)
	if attributions := p.ingest.FaultyCallers(); len(attributions) != 1 || attributions[0].Caller != "b" {
		t.Errorf("attributions = %+v, want zone b", attributions)
	}
}

func TestAttribution_ReplaysExactly(t *testing.T) {
	p := newPipeline(4, "a", "b", "c")
	c := newZonedCallers(p, 48, "a", "b", "c")
	c.call(40, func(outcome.Caller, registry.Instance) bool { return false })
	c.call(40, failFromZone("b"))
	again := newPipeline(4, "a", "b", "c")
	for _, tick := range roundTrip(t, p.ticks) {
		again.history = append(again.history, again.Advance(tick)...)
	}
	attributed := 0
	for _, row := range p.records() {
		live := p.instances[row.NumericID].state
		if d := cmp.Diff(live, again.instances[row.NumericID].state); d != "" {
			t.Errorf("state (-live +replayed):\n%s", d)
		}
		if live.Outcomes.CallerFault != nil {
			attributed++
		}
	}
	if attributed != 12 {
		t.Errorf("%d instances have a caller fault, want 12", attributed)
	}
}

// roundTrip archives ticks and loads them again.
func roundTrip(t *testing.T, ticks []evidence.Tick) []evidence.Tick {
	t.Helper()
	b, err := dir.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	archive := evidence.NewArchive(b, "i")
	for _, tick := range ticks {
		archive.Add(tick)
		if archive.Status().PendingTicks == evidence.TicksPerFlush {
			err = errors.Join(err, archive.Flush(t.Context()))
		}
	}
	err = errors.Join(err, archive.Flush(t.Context()))
	loaded, loadErr := archive.Load(t.Context(), 0)
	if err = errors.Join(err, loadErr); err != nil {
		t.Fatal(err)
	}
	return slices.Collect(loaded.Ticks)
}
