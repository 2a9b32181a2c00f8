package evidence

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// ProbeResult is the result of one probe of an instance.
type ProbeResult struct {
	Instance uint32 // numeric ID
	Result   eligibility.ProbeResult
	// Age is the result's age on arrival. Results older than maxProbeAge are discarded.
	Age time.Duration
	// Answered is set if the instance responded with a failing status. KnownDown is set if another signal
	// shows that it fails. Either way, the failure casts no doubt on the prober.
	Answered, KnownDown bool
	Bytes               int    // approximate network usage
	Detail              string // for display
}

func (r ProbeResult) targetOutcome() eligibility.TargetOutcome {
	switch {
	case r.Result == eligibility.Good || r.Answered:
		return eligibility.TargetReached
	case r.KnownDown:
		return eligibility.TargetDown
	}
	return eligibility.TargetUnreachable
}

const (
	maxProbeAge = 10 * time.Second
	// maxProbesPerTick limits one prober's buffered results for an instance. It allows for two
	// scheduled probes, three follow-up probes after a refusal, and a stalled stream's backlog.
	maxProbesPerTick = 8
)

// AddProbes records a prober's results. It discards those for instances outside the prober's current
// and previous assignments.
func (c *Collector) AddProbes(prober uint32, results []ProbeResult) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(results) > outcome.MaxBatchInstances {
		c.counters.Discarded[outcome.TooLarge] += uint64(len(results))
		return
	}
	w := c.proberHealth[prober]
	if w == nil {
		w = eligibility.NewProberHealth(c.probeInterval)
		c.proberHealth[prober] = w
	}
	for _, l := range results {
		o := c.instances.Get(l.Instance)
		switch {
		case o == nil:
			c.counters.Discarded[outcome.UnknownInstance]++
		case !o.Profile.Probe:
			c.counters.Discarded[outcome.Undeclared]++
		case !slices.Contains(o.Probers, prober) && !slices.Contains(o.PreviousProbers, prober):
			c.counters.Discarded[NotAssigned]++
		case l.Result > eligibility.Refused || l.Age < 0:
			c.counters.Discarded[outcome.OutOfRange]++
		case l.Age > maxProbeAge:
			c.counters.Discarded[TooOld]++
		case o.probeCount(prober) >= maxProbesPerTick:
			c.counters.Discarded[outcome.TooMany]++
		default:
			w.Observe(l.Instance, l.targetOutcome(), c.tick)
			c.markDirty(o)
			o.probes = append(o.probes, eligibility.Probe{Prober: prober, Result: l.Result, Count: 1})
			if l.Result != eligibility.Good || !slices.Contains(o.passingProbers, prober) {
				o.probeChanged = true
			}
			if l.Result == eligibility.Refused {
				c.markRefused(o)
			}
		}
	}
}

// probeCount returns how many of a prober's results are buffered for the instance.
func (b *instanceBuffer) probeCount(prober uint32) (n int) {
	for _, p := range b.probes {
		if p.Prober == prober {
			n++
		}
	}
	return n
}

// SuspectProbers returns the sorted numeric IDs of the probers for which most targets are failing.
func (c *Collector) SuspectProbers() (probers []uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p, w := range c.proberHealth {
		if w.Suspect(c.tick) {
			probers = append(probers, p)
		}
	}
	slices.Sort(probers)
	return probers
}

// ProberCounts returns the number of failed and total targets in a prober's last interval.
func (c *Collector) ProberCounts(prober uint32) (failed, total int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if w := c.proberHealth[prober]; w != nil {
		return w.Counts(c.tick)
	}
	return 0, 0
}

// AddSelfReport records a self-report. It is discarded unless the authenticated reporter is the
// instance itself.
func (c *Collector) AddSelfReport(reporterID, instanceID uint32, s eligibility.SelfReport) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addSelfReport(reporterID, instanceID, &s)
}

// SelfReport is an instance's report about itself.
type SelfReport struct {
	Instance uint32 // numeric ID
	Self     eligibility.SelfReport
}

// AddSelfReports records reports whose origin the caller has verified. It retains the slice, which
// may be passed again but must not be modified.
func (c *Collector) AddSelfReports(reports []SelfReport) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range reports {
		r := &reports[i]
		c.addSelfReport(r.Instance, r.Instance, &r.Self)
	}
}

func (c *Collector) addSelfReport(reporterID, instanceID uint32, s *eligibility.SelfReport) {
	o := c.instances.Get(instanceID)
	switch {
	case o == nil:
		c.counters.Discarded[outcome.UnknownInstance]++
	case reporterID != instanceID:
		c.counters.Discarded[IdentityMismatch]++
	case !o.Profile.Self:
		c.counters.Discarded[outcome.Undeclared]++
		o.service.lastDroppedTick.self = c.tick
	case o.selfReport == s: // already recorded and not emitted yet
	case len(s.Dependencies) > maxDependencies || slices.ContainsFunc(s.Dependencies, func(p eligibility.Permille) bool { return p > 1000 }):
		c.counters.Discarded[outcome.OutOfRange]++
	default:
		c.markDirty(o)
		o.selfReport, o.selfChanged = s, o.lastSelfReportTick == 0 || !equalSelfReports(*s, o.lastSelfReport)
	}
}

const maxDependencies = 64 // per self-report
