package host

import (
	"context"
	"hash/maphash"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/credits"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/ports"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
)

// supervisor keeps one instance running for each assignment (slot) from the leader. It notifies
// gateways through the credits field with mu held, so that they see state changes in order.
type supervisor struct {
	cfg      Config
	log      *slog.Logger
	dir      *statedir.Dir
	ports    *ports.Registry
	launcher *launcher
	credits  *credits.Broker
	boot     string // the machine's boot ID

	ctx         context.Context // cancelling it stops supervision and leaves the processes running
	slotWorkers sync.WaitGroup  // one goroutine per slot
	workers     sync.WaitGroup  // goroutines of instances

	recordLocks [64]sync.Mutex // order the writes of each slot's record; taken before mu
	seed        maphash.Seed   // hashes slot IDs to recordLocks

	mu               sync.Mutex
	running, closing bool
	slots            map[string]*slot
	instances        map[string]*instance
	retireSeq        uint64 // number of instances that have begun draining so far
	pending          pendingReport
}

// startSlots begins supervising the stored slots, and any that are assigned later.
func (sv *supervisor) startSlots() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.running = true
	for _, s := range sv.slots {
		sv.slotWorkers.Go(func() { sv.supervise(s) })
	}
}

// shutDown drains and stops all instances. Gateway streams must stay open until it returns, to
// receive acknowledgements.
func (sv *supervisor) shutDown() {
	sv.mu.Lock()
	sv.closing = true
	for _, s := range sv.slots {
		s.notify()
	}
	sv.mu.Unlock()
	sv.slotWorkers.Wait()
}

func (sv *supervisor) runningInstances() []*instance {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(sv.instances)), func(in *instance) bool { return !in.running() })
}

func (sv *supervisor) trackDescendants() {
	var trees []*process.Tree
	for _, in := range sv.runningInstances() {
		trees = append(trees, in.proc)
	}
	if err := process.TrackDescendants(trees); err != nil {
		sv.log.Error("cannot track the descendants of instances", "error", err)
	}
}

func (sv *supervisor) logSources() map[string]logs.Source {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sources := make(map[string]logs.Source, len(sv.instances))
	for id, in := range sv.instances {
		sources[id] = in.logSource()
	}
	return sources
}

// inUse returns the services on this host with their running instances, and the digests of the
// artifacts that they need.
func (sv *supervisor) inUse() (services map[string][]certs.Instance, artifacts map[string]bool) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	services, artifacts = map[string][]certs.Instance{}, map[string]bool{}
	for _, s := range sv.slots {
		services[s.rec.Assignment.Service] = nil
		artifacts[s.rec.Assignment.Template.Artifact] = true
	}
	for _, in := range sv.instances {
		a := &in.rec.Assignment
		artifacts[a.Template.Artifact] = true
		if in.running() {
			services[a.Service] = append(services[a.Service], in.rec.certRecipient())
		}
	}
	return services, artifacts
}
