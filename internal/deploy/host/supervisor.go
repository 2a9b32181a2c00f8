package host

import (
	"context"
	"hash/maphash"
	"log/slog"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/credits"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/ports"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/probes"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// supervisor keeps one instance running in each slot that the leader assigns to this host. It calls
// the credit broker with mu held, so that gateways see state changes in order.
type supervisor struct {
	cfg      Config
	log      *slog.Logger
	dir      *statedir.Dir
	ports    *ports.Registry
	launcher *launcher
	credits  *credits.Broker
	tasks    taskQueue
	taskLogs *logs.TaskArchive
	bootID   string // the machine's boot ID
	written  writtenVolumes

	hasLeader func() bool

	probeMetrics *probes.Metrics
	wakeLatency  prometheus.Histogram

	ctx         context.Context // cancelling it stops supervision and leaves the processes running
	slotWorkers sync.WaitGroup  // one goroutine per slot
	workers     sync.WaitGroup  // goroutines of instances

	// handoverMu orders exclusive assignments, and the undoing of a handover, with all other commands.
	handoverMu    sync.RWMutex
	slotFileLocks [64]sync.Mutex // order the writes of a slot's and its instances' records; taken before mu
	seed          maphash.Seed   // hashes slot IDs to slotFileLocks

	mu               sync.Mutex
	running, closing bool
	started          chan struct{} // closed when running is set
	slots            map[string]*slot
	instances        map[string]*instance
	claims           []instanceRecord // instances with volumes that are being launched
	drainSeq         uint64           // number of instances that have begun draining so far
	pending          pendingReport
}

// storedSlots lists the slots for a leader to judge. A job's worker asks the leader for each task anyway.
func (sv *supervisor) storedSlots() (out []*pb.StoredSlot) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, s := range sv.slots {
		if a := s.rec.Assignment; s.rec.Stop == nil && !a.RunsTasks() {
			out = append(out, &pb.StoredSlot{
				Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID,
				Running: slices.ContainsFunc(s.instances, (*instance).running),
			})
		}
	}
	return out
}

// resume stops the slots with the given IDs, and then starts supervising.
func (sv *supervisor) resume(obsolete []string) {
	for _, id := range obsolete {
		stop := service.Stop{Slot: id, Reason: "the slot was given up while the host was down"}
		sv.mu.Lock()
		if s := sv.slots[id]; s != nil {
			stop.RevisionUID = s.rec.Assignment.RevisionUID
		}
		sv.mu.Unlock()
		sv.log.Info("giving up a slot that is no longer assigned", "slot", id)
		if err := sv.stopSlot(stop); err != nil {
			sv.log.Error("cannot stop a slot", "slot", id, "error", err)
		}
	}
	sv.startSupervising()
}

// startSupervising starts a goroutine for each slot, which keeps the slot's instance running. Slots
// that are assigned later get one too. Only the first call has an effect.
func (sv *supervisor) startSupervising() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.running {
		return
	}
	sv.running = true
	close(sv.started)
	for _, s := range sv.slots {
		sv.updateSleepLocked(s) // so that the first report includes dormant slots
		sv.slotWorkers.Go(func() { sv.supervise(s) })
	}
}

// shutDown drains and stops all instances. Gateway streams must stay open until it returns, to
// receive acknowledgements.
func (sv *supervisor) shutDown() {
	sv.mu.Lock()
	sv.closing = true
	for _, s := range sv.slots {
		s.wakeSupervisor()
	}
	sv.mu.Unlock()
	sv.slotWorkers.Wait()
}

func (sv *supervisor) instanceLogs() map[string]logs.InstanceLog {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sources := make(map[string]logs.InstanceLog, len(sv.instances))
	for id, inst := range sv.instances {
		log := inst.instanceLog()
		log.Crashed = !inst.running() && !inst.stopping
		sources[id] = log
	}
	return sources
}

// resourcesInUse returns the running instances by certificate, and the templates of all slots and
// instances.
func (sv *supervisor) resourcesInUse() (services map[certs.Holder][]certs.Instance, templates []service.Template) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	services = map[certs.Holder][]certs.Instance{}
	for _, s := range sv.slots {
		services[certHolder(s.rec.Assignment)] = nil
		templates = append(templates, s.rec.Assignment.Template)
		if a := s.rec.Fallback; a != nil {
			services[certHolder(*a)], templates = nil, append(templates, a.Template)
		}
	}
	for _, inst := range sv.instances {
		a := &inst.rec.Assignment
		templates = append(templates, a.Template)
		if inst.running() {
			services[certHolder(*a)] = append(services[certHolder(*a)], inst.rec.certRecipient())
		}
	}
	return services, templates
}
