package engine

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

// partitionAll cuts off all probers and hosts from the control plane.
func (f *simFleet) partitionAll() {
	for name := range f.probers {
		f.net.partition(name, true)
	}
	f.zones.edit(func(hosts []fleet.HostState) {
		for i := range hosts {
			hosts[i].SinceLastSeen = time.Minute
		}
	})
}

func TestIngestOutage_OverruledProbesDoNotEject(t *testing.T) {
	withFewTargets(t, func(f *simFleet, blockProbers func()) {
		r, number := f.leader.NewClientReceiver("gateway/gw"), uint64(0)
		f.reportTraffic(r, &number, 20, 60, nil)
		blockProbers()
		f.reportTraffic(r, &number, 20, 30, nil)
		f.partitionAll()
		f.advance(2 * time.Minute)
		f.wantNoEjections()
		if c := f.counts(); c[view.Unknown] != 9 {
			f.t.Errorf("verdicts = %v, want all unknown", c)
		}
	})
}

// corruptSegments corrupts the given number of most recent evidence segments.
func (r *fixture) corruptSegments(segments int) {
	r.bucket.mu.Lock()
	defer r.bucket.mu.Unlock()
	names := slices.Sorted(maps.Keys(r.bucket.objects))
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "evidence/") })
	for _, name := range names[max(len(names)-segments, 0):] {
		body := r.bucket.objects[name]
		body[len(body)-1] ^= 0xff // part of the checksum
	}
}

func TestFailover_KeepsVerdictsUntilEvidenceIsStale(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(100 * time.Second)
		r.hosts.set("i2", fleet.InstanceStarting)
		time.Sleep(30 * time.Second)
		first.stop()
		r.corruptSegments(60 / evidence.TicksPerFlush)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute })
		second := r.startLeader()
		defer second.stop()
		for range 24 {
			time.Sleep(time.Second)
			r.wantVerdicts(second, "i1 eligible serving, i2 ineligible self-reported-unready")
		}
		time.Sleep(5 * time.Second) // StaleAfter elapses
		r.wantVerdicts(second, "i1 unknown no-recent-evidence, i2 ineligible self-reported-unready")
		r.hosts.edit(func() { r.hosts.sinceLastSeen = 0 })
		time.Sleep(2 * time.Second)
		r.wantVerdicts(second, "i1 eligible serving, i2 ineligible self-reported-unready")
	})
}
