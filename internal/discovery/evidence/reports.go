package evidence

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// ProbeResult is the result of one probe of an instance.
type ProbeResult struct {
	Instance uint32
	Result   eligibility.ProbeResult
	// Age is the result's age on arrival. Results older than maxProbeAge are discarded.
	Age time.Duration
}

const (
	maxProbeAge = 10 * time.Second
	// maxProbesPerTick limits one prober's buffered results for an instance. It allows for two
	// scheduled probes, three follow-up probes after a refusal, and a stalled stream's backlog.
	maxProbesPerTick = 8
)

// AddProbes records a prober's results. It discards those for instances outside the prober's current
// and previous assignments.
func (in *Collector) AddProbes(prober uint32, results []ProbeResult) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(results) > outcome.MaxBatchInstances {
		in.discarded[outcome.TooLarge] += uint64(len(results))
		return
	}
	w := in.proberHealth[prober]
	if w == nil {
		w = eligibility.NewProberHealth(in.probeInterval)
		in.proberHealth[prober] = w
	}
	for _, l := range results {
		o := in.instances.Get(l.Instance)
		switch {
		case o == nil:
			in.discarded[outcome.UnknownInstance]++
		case !o.Profile.Probe:
			in.discarded[outcome.Undeclared]++
		case !slices.Contains(o.Probers, prober) && !slices.Contains(o.PreviousProbers, prober):
			in.discarded[NotAssigned]++
		case l.Result > eligibility.Refused || l.Age < 0:
			in.discarded[outcome.OutOfRange]++
		case l.Age > maxProbeAge:
			in.discarded[TooOld]++
		case o.probeCount(prober) >= maxProbesPerTick:
			in.discarded[outcome.TooMany]++
		default:
			w.Observe(l.Instance, l.Result, in.tick)
			in.markDirty(o)
			o.probes = append(o.probes, eligibility.Probe{Prober: prober, Result: l.Result, Count: 1})
			if l.Result != eligibility.Good || !slices.Contains(o.passingProbers, prober) {
				o.probeChanged = true
			}
			if l.Result == eligibility.Refused {
				in.markRefused(o)
			}
		}
	}
}

// probeCount returns how many of a prober's results are buffered for the instance.
func (o *instanceBuffer) probeCount(prober uint32) (n int) {
	for _, p := range o.probes {
		if p.Prober == prober {
			n++
		}
	}
	return n
}

// SuspectProbers returns the sorted numeric IDs of the probers for which most targets are failing.
func (in *Collector) SuspectProbers() (probers []uint32) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for p, w := range in.proberHealth {
		if w.Suspect(in.tick) {
			probers = append(probers, p)
		}
	}
	slices.Sort(probers)
	return probers
}

// ProberCounts returns the number of failed and total targets in a prober's last interval.
func (in *Collector) ProberCounts(prober uint32) (failed, total int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if w := in.proberHealth[prober]; w != nil {
		return w.Counts(in.tick)
	}
	return 0, 0
}

// AddSelfReport records a self-report. It is discarded unless the authenticated reporter is the
// instance itself.
func (in *Collector) AddSelfReport(reporter, instance uint32, s eligibility.SelfReport) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.addSelfReport(reporter, instance, &s)
}

// SelfReport is an instance's report about itself.
type SelfReport struct {
	Instance uint32 // numeric ID
	Self     eligibility.SelfReport
}

// AddSelfReports records reports whose origin the caller has verified. It retains the slice, which
// may be passed again but must not be modified.
func (in *Collector) AddSelfReports(reports []SelfReport) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for i := range reports {
		r := &reports[i]
		in.addSelfReport(r.Instance, r.Instance, &r.Self)
	}
}

func (in *Collector) addSelfReport(reporter, instance uint32, s *eligibility.SelfReport) {
	o := in.instances.Get(instance)
	switch {
	case o == nil:
		in.discarded[outcome.UnknownInstance]++
	case reporter != instance:
		in.discarded[IdentityMismatch]++
	case !o.Profile.Self:
		in.discarded[outcome.Undeclared]++
		o.service.lastDroppedTick.self = in.tick
	case o.selfReport == s: // already recorded and not emitted yet
	case len(s.Dependencies) > maxDependencies || slices.ContainsFunc(s.Dependencies, func(p eligibility.Permille) bool { return p > 1000 }):
		in.discarded[outcome.OutOfRange]++
	default:
		in.markDirty(o)
		o.selfReport, o.selfChanged = s, o.lastSelfReportTick == 0 || !equalSelfReports(*s, o.lastSelfReport)
	}
}

const maxDependencies = 64 // per self-report
