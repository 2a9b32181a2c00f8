package service

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestObsoleteSlot(t *testing.T) {
	created := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	uid := ulid.MustNewDefault(created).String()
	deleted := func(s *Snapshot, _ *ClusterState) { *s = Snapshot{Service: "web"} }
	restored := func(from time.Duration) func(*Snapshot, *ClusterState) {
		return func(s *Snapshot, cs *ClusterState) {
			deleted(s, cs)
			cs.LostPeriod = LostPeriod{From: ulid.MustNewDefault(created.Add(from)).String(), To: ulid.MustNewDefault(created.Add(24 * time.Hour)).String()}
		}
	}
	for name, tc := range map[string]struct {
		edit             func(*Snapshot, *ClusterState)
		stopped, running bool // whether a slot in that state is obsolete
	}{
		"serving":                  {func(*Snapshot, *ClusterState) {}, false, false},
		"kept for a rollback":      {func(s *Snapshot, _ *ClusterState) { s.Catalog.Value = Catalog{Latest: "web-00002", Warm: "web-00001"} }, false, false},
		"superseded":               {func(s *Snapshot, _ *ClusterState) { s.Catalog.Value.Latest = "web-00002" }, true, false},
		"moved to another host":    {func(s *Snapshot, _ *ClusterState) { s.Revisions[0].Value.Slots[0].Host = "h2" }, true, false},
		"revision deleted":         {func(s *Snapshot, _ *ClusterState) { s.Revisions = nil }, true, false},
		"being deleted":            {func(s *Snapshot, _ *ClusterState) { s.Desired.Value.Deleted = true }, true, false},
		"deleted":                  {deleted, true, true},
		"created after a backup":   {restored(-time.Hour), false, false},
		"deleted before a backup":  {restored(time.Hour), true, true},
		"restored routes withheld": {func(s *Snapshot, _ *ClusterState) { s.Revisions, s.Routes.Value.Withheld = nil, true }, false, false},
		"record unreadable":        {func(s *Snapshot, _ *ClusterState) { s.Revisions, s.Corrupt = nil, []CorruptRecord{{}} }, false, false},
		"only a gateway knows it": {func(s *Snapshot, cs *ClusterState) {
			deleted(s, cs)
			cs.Gateways = []KnownGateway{{State: &routing.GatewayState{Orphaned: []string{"web"}, Rejected: map[string]string{"web": "orphaned"}}}}
		}, false, false},
	} {
		s, cs := &Snapshot{Service: "web"}, &ClusterState{Observer: ReportsOnly{}}
		s.Desired.Version, s.Catalog = 1, Doc[Catalog]{Version: 1, Value: Catalog{Latest: "web-00001"}}
		s.Revisions = []Doc[Revision]{{Version: 1, Value: Revision{Name: "web-00001", Service: "web", UID: uid, Slots: []Slot{{ID: "web-00001.0", Host: "h1"}}}}}
		tc.edit(s, cs)
		for state, want := range map[fleet.InstanceState]bool{fleet.InstanceDormant: tc.stopped, fleet.InstanceLive: tc.running} {
			i := fleet.Instance{Service: "web", Revision: "web-00001", RevisionUID: uid, Slot: "web-00001.0", Host: "h1", State: state}
			if got := s.Restoration().ObsoleteSlot(i, cs); got != want {
				t.Errorf("%s, %s: obsolete = %v, want %v", name, state, got, want)
			}
		}
	}
}

func TestExcessHistory_KeepsRecordsFromAfterClockWasCorrected(t *testing.T) {
	s := &Snapshot{Events: []Doc[string]{{Value: "corrected", Version: MaxEvents + 1}}} // sorted by time
	for version := range uint64(MaxEvents) {
		s.Events = append(s.Events, Doc[string]{Value: "ahead", Version: version + 1})
	}
	if got := s.ExcessHistory().Events; len(got) != 1 || got[0].Version != 1 {
		t.Errorf("excess events = %v, want the one that was stored first", got)
	}
}
