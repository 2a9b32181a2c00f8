package hosttest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Restart backoff, matching the real host's defaults.
const (
	initialBackoff = 100 * time.Millisecond
	maxBackoff     = 30 * time.Second
)

// Behaviour configures a simulated process and its host. With the zero value, the process is ready
// immediately and runs until it is stopped.
type Behaviour struct {
	// ReadyAfter is how long the process takes from starting to accepting requests.
	ReadyAfter time.Duration
	// ExitAfter is the time from start until the process crashes. Zero means never.
	ExitAfter time.Duration
	// ExitStatus is reported after a crash. The default is "exit status 1".
	ExitStatus string
	// EarlyExits is reported as the number of consecutive processes that failed soon after starting.
	EarlyExits int
	// HostError reports each exit as a launch that failed because of the host.
	HostError bool
	// ExitReason is reported with each exit.
	ExitReason fleet.ExitReason
	// NeverListens keeps the instance in the starting state.
	NeverListens bool
	// WaitReason is reported by a runtime's pod until it is ready.
	WaitReason fleet.WaitReason
	// WrongPort, if nonzero, is used instead of the assigned port.
	WrongPort int
	// DrainFor is how long draining takes, limited by the drain timeout.
	DrainFor time.Duration
	// CommandDelay delays each command. If the context is cancelled meanwhile, the call returns
	// errcode.Unknown but the command still takes effect.
	CommandDelay time.Duration
	// RejectReason, if set, makes Prepare and Assign fail with this message.
	RejectReason string
	// RejectCode is the code of that error. The default is errcode.Invalid.
	RejectCode errcode.Code
}

// Command records a command that a simulated host executed or rejected.
type Command struct {
	Epoch view.Epoch
	Host  string
	// Kind is "prepare", "assign", "stop" or "release", which permits the host to exit. It is "release
	// empty" if the controller gave that permission because it saw no instances on the host.
	Kind              string
	Slot              string        // set for assign and stop
	Revision          string        // set for prepare and assign
	RestartGeneration int32         // set for assign; an increase restarts the slot's instance
	Drain             time.Duration // set for stop
	Err               error         // non-nil if rejected
}

// Sim simulates a fleet of hosts deterministically in memory. It uses only timers, so it works in a
// testing/synctest bubble. Several controllers can share one Sim.
type Sim struct {
	mu              sync.Mutex
	hosts           map[string]*simHost // keyed by name
	changed         notify.Broadcast
	behaviourFor    func(host string, a workload.Assignment) Behaviour
	started         int // number of processes started
	commandLog      []Command
	observer        InstanceObserver
	demand          map[string]int             // queued requests by request group
	killedOnRelease []string                   // IDs of instances killed because their host was wrongly considered empty
	startWorker     func(*simHost, *simWorker) // see ServeTasks
	taskRuns        []*TaskRun
}

type simHost struct {
	fleet.Host
	fence               host.Fence // rejects commands from former leaders
	connected           bool
	running             bool     // the host process is up; instances can outlive it
	stalled             bool     // connected, but no messages are delivered
	stalledCommands     []func() // command deliveries postponed while stalled
	lastSeen            time.Time
	slots               map[string]*simSlot   // keyed by slot ID
	workers             map[string]*simWorker // the slots that run tasks
	lastReport          []fleet.Instance      // used while disconnected or stalled
	reported            bool                  // has sent a report since it connected
	forgotten           bool                  // omitted from States until it connects
	leaving             bool                  // graceful shutdown has started
	left                bool                  // graceful shutdown has finished
	unschedulableReason string
	pausedReason        string
	memoryBytes         int64
	volumes             []string
	writtenVolumes      []string
	managedVolumes      []string
	oneOff              workload.Assignment // see [Sim.SetOneOff]
}

// NewSim returns a fleet of connected hosts with no instances.
func NewSim(hosts ...fleet.Host) *Sim {
	s := &Sim{
		hosts:        map[string]*simHost{},
		behaviourFor: func(string, workload.Assignment) Behaviour { return Behaviour{} },
	}
	for _, h := range hosts {
		s.Add(h)
	}
	return s
}

// Add adds a connected host with no instances.
func (s *Sim) Add(h fleet.Host) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts[h.Name] = &simHost{
		Host: h, connected: true, running: true, reported: true, lastSeen: time.Now(),
		slots: map[string]*simSlot{}, workers: map[string]*simWorker{},
	}
	s.changed.Notify()
}

// AnnounceLeader sends a new epoch to the connected hosts, which then reject older ones.
func (s *Sim) AnnounceLeader(epoch view.Epoch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.hosts {
		if !h.connected || !h.running {
			continue
		}
		if v, err := h.fence.Evaluate(epoch); err == nil {
			h.fence = v
		}
	}
}

// SetBehaviour sets the function that decides how a host and its process behave for an assignment. f
// is called for each command and process start, and must not call the Sim.
func (s *Sim) SetBehaviour(f func(host string, a workload.Assignment) Behaviour) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.behaviourFor = f
}

// Commands returns the executed and rejected commands in order.
func (s *Sim) Commands() []Command {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.commandLog)
}

// States returns the known hosts, sorted by name.
func (s *Sim) States() []fleet.HostState {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]fleet.HostState, 0, len(s.hosts))
	for _, h := range s.hosts {
		if !h.forgotten {
			out = append(out, h.state())
		}
	}
	slices.SortFunc(out, func(a, b fleet.HostState) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// ChangesSince returns every host, whether or not it has changed.
func (s *Sim) ChangesSince(uint64) fleet.HostChanges {
	return fleet.HostChanges{Hosts: s.States(), Complete: true}
}

func (h *simHost) state() fleet.HostState {
	st := fleet.HostState{Host: h.Host, Connected: h.connected, Reported: h.reported, Leaving: h.leaving, Left: h.left, UnschedulableReason: h.unschedulableReason}
	st.MemoryBytes, st.Volumes, st.WrittenVolumes = h.memoryBytes, h.volumes, h.writtenVolumes
	st.ManagedVolumes, st.PausedReason = h.managedVolumes, h.pausedReason
	for _, slot := range h.slots {
		st.VolumeWriters = append(st.VolumeWriters, slot.assignment.VolumeWriters()...)
	}
	for _, w := range h.oneOff.VolumeWriters() {
		w.Task = true
		st.VolumeWriters = append(st.VolumeWriters, w)
	}
	st.Tasks = h.tasks()
	if !h.connected || h.stalled {
		st.SinceLastSeen = time.Since(h.lastSeen)
		st.Instances = Pointers(h.lastReport)
		return st
	}
	st.Instances = Pointers(h.instances())
	return st
}

// Pointers returns copies of the instances, for [fleet.HostState].
func Pointers(instances []fleet.Instance) (out []*fleet.Instance) {
	for _, i := range instances {
		out = append(out, &i)
	}
	return out
}

// instances returns the host's current instances, sorted by ID.
func (h *simHost) instances() []fleet.Instance {
	var out []fleet.Instance
	for _, slot := range h.slots {
		for _, p := range slot.procs {
			in := p.snapshot()
			in.Sleep = slot.assignment.Sleep
			out = append(out, in)
		}
	}
	sortInstances(out)
	return out
}

// Changed returns a channel that is closed at the next state change.
func (s *Sim) Changed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed.Wait()
}

// Prepare simulates asking a host to get ready to run a revision. It starts no process.
func (s *Sim) Prepare(ctx context.Context, epoch view.Epoch, hostName, revision string, t workload.Template) error {
	c := Command{Epoch: epoch, Host: hostName, Kind: "prepare", Revision: revision}
	return s.sendAndWait(ctx, c, workload.Assignment{Revision: revision, Template: t}, func(*simHost) {})
}

// Assign tells a host to keep an instance running for the assignment.
func (s *Sim) Assign(ctx context.Context, epoch view.Epoch, hostName string, a workload.Assignment) error {
	c := Command{Epoch: epoch, Host: hostName, Kind: "assign", Slot: a.Slot, Revision: a.Revision, RestartGeneration: a.RestartGeneration}
	return s.sendAndWait(ctx, c, a, func(h *simHost) { s.assignLocked(h, a) })
}

// Stop tells a host to drain and stop a slot's instances, and then to delete the slot.
func (s *Sim) Stop(ctx context.Context, epoch view.Epoch, hostName string, st workload.Stop) error {
	c := Command{Epoch: epoch, Host: hostName, Kind: "stop", Slot: st.Slot, Drain: st.Drain}
	return s.sendAndWait(ctx, c, workload.Assignment{Slot: st.Slot}, func(h *simHost) { s.stopSlotLocked(h, st) })
}

// PermitExit tells a host that is shutting down that it may stop its remaining instances and exit.
func (s *Sim) PermitExit(ctx context.Context, epoch view.Epoch, hostName string, r workload.ExitPermission) error {
	kind := "release"
	if r.Empty {
		kind = "release empty"
	}
	return s.sendAndWait(ctx, Command{Epoch: epoch, Host: hostName, Kind: kind}, workload.Assignment{}, func(h *simHost) {
		if h.leaving {
			for _, in := range h.instances() {
				if r.Empty && in.State != fleet.InstanceExited {
					s.killedOnRelease = append(s.killedOnRelease, in.ID)
				}
			}
			s.finishShutdownLocked(h)
		}
	})
}

// sendAndWait sends cmd to its host and waits for the result until ctx is done. If the host accepts
// cmd, effect is called. assignment is used only to look up the simulated [Behaviour].
func (s *Sim) sendAndWait(ctx context.Context, cmd Command, assignment workload.Assignment, effect func(*simHost)) error {
	result := make(chan error, 1)
	if err := s.send(ctx, cmd, assignment, func(h *simHost) { result <- s.executeLocked(h, cmd, assignment, effect) }); err != nil {
		return err
	}
	select {
	case err := <-result:
		return err
	default:
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return errcode.New(errcode.Unknown, "", "result of the command to host %q is unknown: %w", cmd.Host, ctx.Err())
	}
}

// send simulates sending cmd to its host. It calls deliver after the assignment's
// [Behaviour.CommandDelay]. If the host is stalled, delivery waits until it resumes.
func (s *Sim) send(ctx context.Context, cmd Command, assignment workload.Assignment, deliver func(*simHost)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.hosts[cmd.Host]
	if h == nil || !h.connected {
		return errcode.New(errcode.Unavailable, "", "host %q is not connected", cmd.Host)
	}
	if err := ctx.Err(); err != nil {
		return errcode.New(errcode.Unavailable, "", "cannot send to host %q: %w", cmd.Host, err)
	}
	delay := s.behaviourFor(cmd.Host, assignment).CommandDelay
	switch {
	case h.stalled:
		h.stalledCommands = append(h.stalledCommands, func() { deliver(h) })
	case delay > 0:
		time.AfterFunc(delay, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			deliver(h)
		})
	default:
		deliver(h)
	}
	return nil
}

// executeLocked runs cmd on host h by calling effect. It returns an error instead if the host is
// down, the command's epoch is outdated, or the assignment's [Behaviour] has a RejectReason.
func (s *Sim) executeLocked(h *simHost, cmd Command, assignment workload.Assignment, effect func(*simHost)) error {
	if !h.running {
		return errcode.New(errcode.Unknown, "", "result of the command to host %q is unknown: the host stopped", h.Name)
	}
	fence, err := h.fence.Evaluate(cmd.Epoch)
	if err == nil {
		h.fence = fence
		if b := s.behaviourFor(h.Name, assignment); b.RejectReason != "" && (cmd.Kind == "prepare" || cmd.Kind == "assign") {
			err = errcode.New(cmp.Or(b.RejectCode, errcode.Invalid), "", "%s", b.RejectReason)
		}
	}
	cmd.Err = err
	s.commandLog = append(s.commandLog, cmd)
	if err != nil {
		return fmt.Errorf("host %q rejected the command: %w", h.Name, err)
	}
	effect(h)
	s.changed.Notify()
	return nil
}

func sortInstances(list []fleet.Instance) {
	slices.SortFunc(list, func(a, b fleet.Instance) int { return strings.Compare(a.ID, b.ID) })
}
