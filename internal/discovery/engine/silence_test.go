package engine

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// deaf has nothing be heard any more of probers and hosts; callers are the test's.
func (f *fleet) deaf() {
	for name := range f.eyes {
		f.net.mute(name, true)
	}
	f.zones.edit(func(hosts []workload.HostState) {
		for i := range hosts {
			hosts[i].SinceLastSeen = time.Minute
		}
	})
}

func TestWithTheWholeIngestDownNobodyIsWithdrawnOfWhomProbersAndCallersDisagreed(t *testing.T) {
	fewTargets(t, func(f *fleet, closeWays func()) {
		r, number := f.leader.Reporter("gateway/gw"), uint64(0)
		f.calls(r, &number, 20, 60, nil)
		closeWays()
		f.calls(r, &number, 20, 30, nil)
		f.deaf()
		f.after(2 * time.Minute)
		f.nobodyLeft()
		if c := f.counts(); c[view.Unknown] != 9 {
			f.t.Errorf("9 instances are seen by nobody, and the verdicts are %v", c)
		}
	})
}

// damage turns bits in the last segments of evidence, where their ticks are.
func (r *rig) damage(segments int) {
	r.bucket.mu.Lock()
	defer r.bucket.mu.Unlock()
	names := slices.Sorted(maps.Keys(r.bucket.held))
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "evidence/") })
	for _, name := range names[max(len(names)-segments, 0):] {
		body := r.bucket.held[name]
		body[len(body)-1] ^= 0xff // of the checksum
	}
}

func TestWithTheLastMinuteLostTheRecordedVerdictsStandUntilFreshEvidenceMovesThem(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(2)
		first := r.begin()
		time.Sleep(100 * time.Second)
		r.hosts.set("i2", workload.InstanceStarting)
		time.Sleep(30 * time.Second)
		first.stop()
		r.damage(60 / evidence.FlushEvery)
		r.hosts.edit(func() { r.hosts.silent = time.Minute })
		second := r.begin()
		defer second.stop()
		for range 24 {
			time.Sleep(time.Second)
			r.expect(second, "i1 eligible serving, i2 ineligible self-reported-unready")
		}
		time.Sleep(5 * time.Second) // a whole interval in which nobody was heard
		r.expect(second, "i1 unknown no-recent-evidence, i2 ineligible self-reported-unready")
		r.hosts.edit(func() { r.hosts.silent = 0 })
		time.Sleep(2 * time.Second)
		r.expect(second, "i1 eligible serving, i2 ineligible self-reported-unready")
	})
}
