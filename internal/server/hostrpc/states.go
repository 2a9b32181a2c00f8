package hostrpc

import (
	"maps"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
)

// livenessGrace is how long a host's instances are assumed to stay live after its last message. Hosts
// send a heartbeat every second.
const livenessGrace = 2 * time.Second

// exitRetention is how long an instance's exit is remembered after its host stops reporting it. It is
// long enough for readers of the host's state, which poll every second, to see the exit.
const exitRetention = time.Minute

// hostEntry is the state of a host that has connected since this replica became the leader.
type hostEntry struct {
	host        fleet.Host
	conn        *conn // nil while disconnected
	lastSeen    time.Time
	reported    bool // a full instance report has arrived on the latest stream
	leaving     bool // the host announced a shutdown on the latest stream
	left        bool // the host has shut down and stopped all its instances
	capacity    *pb.HostCapacity
	fullReports uint64                      // number of full instance reports received
	instances   map[string]reportedInstance // keyed by instance ID
	exited      map[string]time.Time        // when the host stopped reporting each exited instance, by instance ID
	rejected    []fleet.Instance            // reported instances that failed authorization
	// snapshot is the cache for [CachedLister]. Set it to nil when the instances or exited map changes.
	snapshot *instanceSnapshot
}

// reportedInstance is an instance's state and the time of its report.
type reportedInstance struct {
	fleet.Instance
	reportedAt time.Time
}

// addConn registers a new connection for a host, replacing any previous one. stepDownCount comes from
// admit. addConn returns nil if this replica has lost leadership since that call.
func (s *Server) addConn(h fleet.Host, hello *pb.HostHello, stepDownCount int) *conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if stepDownCount != s.stepDownCount {
		return nil
	}
	c := &conn{
		name: h.Name, ip: h.IP, verifiedTokens: map[string][]byte{},
		sendQueue: make(chan *pb.AttachResponse, sendQueueSize), closed: make(chan struct{}),
	}
	a := s.hosts[h.Name]
	if a == nil {
		a = &hostEntry{instances: map[string]reportedInstance{}, exited: map[string]time.Time{}}
		s.hosts[h.Name] = a
	}
	if a.conn != nil {
		a.conn.close("replaced by a newer connection from the same host")
	}
	a.host, a.conn, a.lastSeen, a.reported = h, c, time.Now(), false
	a.leaving, a.left, a.capacity = hello.GetLeaving(), false, hello.GetCapacity()
	if s.gateways != nil {
		c.sendQueue <- gatewaysMessage(s.gateways) // cannot block: the queue is empty
	}
	for _, o := range s.logRequests {
		o.addHost(c)
	}
	s.changed.Notify()
	s.log.Info("host connected", "name", h.Name, "zone", h.Zone)
	return c
}

func (s *Server) removeConn(c *conn) {
	c.close("")
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.hosts[c.name]; a != nil && a.conn == c {
		a.conn = nil
		s.changed.Notify()
		s.log.Info("host disconnected", "name", c.name) // the controller warns if it stays unreachable
	}
}

// updateHost updates a host's last-seen time. It also records capacity and leaving, if not nil.
func (s *Server) updateHost(c *conn, capacity *pb.HostCapacity, leaving *pb.HostLeaving) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.hosts[c.name]
	if a == nil || a.conn != c {
		return
	}
	a.lastSeen = time.Now()
	if capacity == nil && leaving == nil {
		return
	}
	if capacity != nil {
		changed := capacity.GetUnschedulableReason() != a.capacity.GetUnschedulableReason()
		if a.capacity = capacity; !changed {
			return
		}
	}
	if leaving != nil {
		a.leaving, a.left = true, leaving.GetStopped()
		s.log.Info("host is shutting down", "name", c.name, "stopped", a.left)
	}
	if a.left {
		clear(a.instances)
		a.snapshot = nil
		c.close("")
	}
	s.changed.Notify()
}

// applyReport updates a host's instances. A full report replaces them all.
func (s *Server) applyReport(c *conn, r *pb.HostReport) {
	errs := s.verifyReport(c, r)
	for i, m := range r.GetInstances() {
		if m.GetGraceExpired() && !m.GetTask() && errs[i] == nil && s.cfg.OnForcedKill != nil {
			s.cfg.OnForcedKill(instanceFromProto(m, fleet.Host{Name: c.name}))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.hosts[c.name]
	if a == nil || a.conn != c {
		return
	}
	now := time.Now()
	a.snapshot = nil
	maps.DeleteFunc(a.exited, func(_ string, at time.Time) bool { return now.Sub(at) > exitRetention })
	if r.GetFull() {
		a.clearInstances(now)
		a.reported, a.rejected = true, nil
		a.fullReports++
	}
	for _, id := range r.GetRemoved() {
		if !a.instances[id].Task {
			a.exited[id] = now
		}
		delete(a.instances, id)
		a.forgetRejectedInstance(id)
	}
	// Apply exits first, to free their slots for successors.
	for _, exits := range []bool{true, false} {
		for i, m := range r.GetInstances() {
			if m.GetGraceExpired() {
				continue // sent only once the host has removed the instance
			}
			in := instanceFromProto(m, a.host)
			if in.State.HasProcess() != exits && s.acceptInstanceLocked(a, in, errs[i]) {
				delete(a.exited, in.ID)
				a.instances[in.ID] = reportedInstance{in, now}
			}
		}
	}
	s.changed.Notify()
}

// clearInstances empties a host's instance list before it is replaced, remembering which had exited.
func (e *hostEntry) clearInstances(now time.Time) {
	for id, t := range e.instances {
		if !t.State.HasProcess() {
			e.exited[id] = now
		}
	}
	clear(e.instances)
}

func instanceFromProto(r *pb.InstanceReport, h fleet.Host) fleet.Instance {
	return fleet.Instance{
		ID: r.GetId(), Slot: r.GetSlot(), Service: r.GetService(), Revision: r.GetRevision(), RevisionUID: r.GetRevisionUid(),
		Host: h.Name, Zone: h.Zone, Address: r.GetAddress(), State: fleet.InstanceState(r.GetState()),
		Task: r.GetTask(), MTLS: r.GetMtls(), Sleep: fleet.SleepGeneration(r.GetSleepGeneration()),
		Pid: int(r.GetPid()), Restarts: int(r.GetRestarts()), RestartGeneration: r.GetRestartGeneration(),
		LiveFor: r.GetLiveFor().AsDuration(), Detail: r.GetDetail(), LastLines: r.GetLastLines(),
		HostError: r.GetHostError(), ExitReason: fleet.ExitReason(r.GetExitReason()), EarlyExits: int(r.GetEarlyExits()),
		ExitStatus: r.GetExitStatus(), Adopted: r.GetAdopted(), PreviousExit: r.GetPreviousExit(), SelfReport: wire.SelfReport(r.GetSelfReport()), UnavailableCredits: strandedCredits(r.GetStrandedCredits()),
	}
}

// strandedCredits sums the credits reserved for each disconnected gateway. It returns nil if none.
func strandedCredits(list []*pb.InstanceStrandedCredits) map[string]int {
	var out map[string]int
	for _, a := range list {
		if out == nil {
			out = map[string]int{}
		}
		out[a.GetGateway()] += int(a.GetCredits())
	}
	return out
}

// States returns every host that has connected, sorted by name. An instance's uptime (LiveFor) keeps
// advancing between reports for as long as its host is reachable.
func (s *Server) States() []fleet.HostState { return s.collectStates((*hostEntry).state) }

// collectStates returns the result of stateOf for each host, sorted by host name.
func (s *Server) collectStates(stateOf func(*hostEntry, time.Time) fleet.HostState) []fleet.HostState {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	out := make([]fleet.HostState, 0, len(s.hosts))
	for _, name := range slices.Sorted(maps.Keys(s.hosts)) {
		out = append(out, stateOf(s.hosts[name], now))
	}
	return out
}

// summary returns the host's state without its instance lists.
func (e *hostEntry) summary(now time.Time) fleet.HostState {
	return fleet.HostState{
		Host: e.host, Connected: e.conn != nil, SinceLastSeen: now.Sub(e.lastSeen), Reported: e.reported,
		Leaving: e.leaving, Left: e.left, FreeBytes: e.capacity.GetFreeBytes(), UnschedulableReason: e.capacity.GetUnschedulableReason(),
		MemoryBytes: e.capacity.GetMemoryBytes(), NoLimitsReason: e.capacity.GetNoLimitsReason(),
		NoContainerRuntime: e.capacity.GetNoContainerRuntime(), Volumes: e.capacity.GetVolumes(),
		FullReports: e.fullReports,
	}
}

func (e *hostEntry) state(now time.Time) fleet.HostState {
	st := e.summary(now)
	st.Instances = make([]fleet.Instance, 0, len(e.instances))
	st.RecentlyExited = slices.Sorted(maps.Keys(e.exited))
	st.Rejected = slices.Clone(e.rejected)
	until := now
	if !st.Connected || st.SinceLastSeen > livenessGrace {
		until = e.lastSeen
	}
	for _, id := range slices.Sorted(maps.Keys(e.instances)) {
		t := e.instances[id]
		in := t.Instance
		if in.State == fleet.InstanceLive {
			in.LiveFor += max(until.Sub(t.reportedAt), 0)
		}
		if in.Task {
			st.Tasks = append(st.Tasks, in)
		} else {
			st.Instances = append(st.Instances, in)
		}
	}
	return st
}

// Changed returns a channel that is closed when a host's state next changes. Values that merely grow
// with time, such as uptime, do not trigger it.
func (s *Server) Changed() <-chan struct{} { return s.changed.Wait() }

// CachedLister is a cheaper way to poll a Server's hosts: it caches each host's list of instances.
type CachedLister struct{ server *Server }

// instanceSnapshot caches one host's instances and the IDs of those that recently exited.
type instanceSnapshot struct {
	instances, tasks []fleet.Instance
	exited           []string
}

// CachedLister returns a host lister for callers that poll often and do not need current uptimes.
func (s *Server) CachedLister() CachedLister { return CachedLister{s} }

// States returns every host's state, like [Server.States], but caches a host's instances until its
// next report. Callers must not modify the slices. Instance uptimes do not advance between reports.
func (l CachedLister) States() []fleet.HostState {
	return l.server.collectStates(func(a *hostEntry, now time.Time) fleet.HostState {
		if a.snapshot == nil {
			st := a.state(now)
			a.snapshot = &instanceSnapshot{st.Instances, st.Tasks, st.RecentlyExited}
		}
		st := a.summary(now)
		st.Instances, st.Tasks, st.RecentlyExited = a.snapshot.instances, a.snapshot.tasks, a.snapshot.exited
		return st
	})
}

// Changed returns a channel that is closed when a host's state next changes.
func (l CachedLister) Changed() <-chan struct{} { return l.server.Changed() }
