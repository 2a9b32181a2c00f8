package host

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/host/credits"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// supervisor keeps one instance running in each slot that the leader assigns to this host. It calls
// the credit broker with table.mu held, so that gateways see state changes in order.
type supervisor struct {
	cfg      Config
	log      *slog.Logger
	dir      *statedir.Dir
	table    *slotTable
	files    *slotFiles
	ports    *PortRegistry
	launcher *launcher
	credits  *credits.Broker
	control  *controlClient
	bootID   string // the machine's boot ID
	written  writtenVolumes
	usage    *usageMeter

	probeMetrics *probes.Metrics
	wakeLatency  prometheus.Histogram
	disruptions  prometheus.Counter // nil unless the host runs pods
	lastNodePort int                // guarded by table.mu; see nodePort

	ctx         context.Context // cancelling it stops supervision and leaves the processes running
	slotWorkers sync.WaitGroup  // one goroutine per slot
	workers     sync.WaitGroup  // goroutines of instances

	// handoverMu orders exclusive assignments, and the undoing of a handover, with all other commands.
	handoverMu sync.RWMutex

	starting sync.Mutex    // keeps supervision from starting while assumePods adds slots
	started  chan struct{} // closed, with table.mu held, when supervision starts
}

// slotTable is the state of the host's slots and instances in memory, and what the leader has yet to learn
// of it. Its methods start nothing and write no files.
type slotTable struct {
	strandedCredits func(instance string) map[string]int // see [credits.Broker.StrandedCredits]
	setUnready      func(instance string, unready bool)  // see [credits.Broker.SetUnready]

	mu        sync.Mutex
	closing   bool // the host is shutting down
	slots     map[string]*slot
	instances map[string]*instance
	claims    []instanceRecord // instances with volumes that are being launched
	// held has a channel for each volume that is being restored. See holdLaunches.
	held     map[string]chan struct{}
	drainSeq uint64 // number of instances that have begun draining so far
	pending  pendingReport
}

// lookup returns a slot and a copy of its record, or zero values if there is no such slot.
func (t *slotTable) lookup(name string) (s *slot, rec slotRecord) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s = t.slots[name]; s != nil {
		rec = s.rec
	}
	return s, rec
}

// record returns a copy of the slot's record.
func (t *slotTable) record(s *slot) slotRecord {
	t.mu.Lock()
	defer t.mu.Unlock()
	return s.rec
}

func (t *slotTable) slotNames() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.slots))
}

// storedSlots lists the slots for a leader to judge. A job's worker asks the leader for each task anyway.
func (t *slotTable) storedSlots() (out []*pb.StoredSlot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.slots {
		if a := s.rec.Assignment; s.rec.Stop == nil && !a.RunsTasks() {
			out = append(out, &pb.StoredSlot{
				Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID,
				Running: slices.ContainsFunc(s.instances, (*instance).running),
			})
		}
	}
	return out
}

// holdExclusiveSlots distrusts the exclusive slots unless the host shut down cleanly, or their service still runs here. A disk that
// was read-only or full lacks the stops of that time. The service may therefore run elsewhere, so they wait for a leader if wait is
// set. A handover may also have been completed, so only a leader can undo one. See ADR 0032.
func (t *slotTable) holdExclusiveSlots(wait bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	running := map[string]bool{}
	for _, s := range t.slots {
		if slices.ContainsFunc(s.instances, (*instance).running) {
			running[s.rec.Assignment.Service] = true
		}
	}
	for _, s := range t.slots {
		a := &s.rec.Assignment
		doubtful := !a.RunsTasks() && !s.rec.Final && s.rec.Stop == nil && !running[a.Service]
		s.unconfirmed, s.settled = wait && doubtful && a.Template.Exclusive(), doubtful && s.rec.Fallback != nil
	}
}

// resume applies a leader's judgment of the stored slots: it stops those with the given IDs, and lets the others run.
func (sv *supervisor) resume(obsolete []string) {
	for _, id := range obsolete {
		sv.log.Info("giving up a slot that is no longer assigned", "slot", id)
	}
	sv.stopSlots(obsolete, "the slot was given up while the host was down")
	var released []*slot
	sv.table.mu.Lock()
	for _, s := range sv.table.slots {
		if s.unconfirmed && !slices.Contains(obsolete, s.name) { // even if its stop could not be saved
			s.unconfirmed, released = false, append(released, s)
			s.wakeSupervisor()
		}
	}
	sv.table.mu.Unlock()
	sv.startSupervising()
	// A restored store may not know these slots. Unless the first report has their processes, the leader may start others beside them.
	launching := func(s *slot) bool {
		sv.table.mu.Lock()
		defer sv.table.mu.Unlock()
		return s.rec.Stop == nil && !s.asleep() && !slices.ContainsFunc(s.instances, (*instance).running)
	}
	for end := time.Now().Add(resumeWait); slices.ContainsFunc(released, launching) && time.Now().Before(end); {
		time.Sleep(resumeWait / 100)
	}
}

// resumeWait is well below the time after which a host and its leader give up on a silent session.
const resumeWait = 1500 * time.Millisecond

// startSupervising starts a goroutine for each slot, which keeps the slot's instance running. Slots
// that are assigned later get one too. Only the first call has an effect.
func (sv *supervisor) startSupervising() {
	sv.starting.Lock()
	defer sv.starting.Unlock()
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	if notify.IsClosed(sv.started) {
		return
	}
	close(sv.started)
	for _, s := range sv.table.slots {
		if s.unconfirmed && s.rec.Stop == nil {
			sv.log.Warn("an exclusive instance starts only once the control plane is reachable: "+
				"the host did not shut down cleanly, so the service may have moved", "slot", s.name)
		}
		sv.updateSleepLocked(s) // so that the first report includes dormant slots
		sv.slotWorkers.Go(func() { sv.supervise(s) })
	}
}

// shutDown drains and stops all instances. Gateway streams must stay open until it returns, to
// receive acknowledgements.
func (sv *supervisor) shutDown() {
	sv.table.mu.Lock()
	sv.table.closing = true
	for _, s := range sv.table.slots {
		s.wakeSupervisor()
	}
	sv.table.mu.Unlock()
	sv.slotWorkers.Wait()
}

// resourcesInUse returns the running instances by certificate, and the templates of all slots and
// instances.
func (t *slotTable) resourcesInUse() (services map[certs.Holder][]certs.Instance, templates []workload.Template) {
	t.mu.Lock()
	defer t.mu.Unlock()
	services = map[certs.Holder][]certs.Instance{}
	for _, s := range t.slots {
		services[certHolder(s.rec.Assignment)] = nil
		templates = append(templates, s.rec.Assignment.Template)
		if a := s.rec.Fallback; a != nil {
			services[certHolder(*a)], templates = nil, append(templates, a.Template)
		}
	}
	for _, inst := range t.instances {
		a := &inst.rec.Assignment
		templates = append(templates, a.Template)
		if inst.running() {
			services[certHolder(*a)] = append(services[certHolder(*a)], inst.rec.certRecipient())
		}
	}
	return services, templates
}
