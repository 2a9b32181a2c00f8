package hostrpc

import (
	"cmp"
	"container/list"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unique"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// exitRetention is how long an instance's exit is remembered after its host stops reporting it. It is
// long enough for readers of the host's state, which poll every second, to see the exit.
const exitRetention = time.Minute

// hostEntry is the state of a host that has connected since this replica became the leader.
type hostEntry struct {
	host        fleet.Host
	conn        *conn                   // nil while disconnected
	contact     *contact                // of the latest connection
	reported    bool                    // a full instance report has arrived on the latest stream
	leaving     bool                    // the host announced a shutdown on the latest stream
	left        bool                    // the host has shut down and stopped all its instances
	fullReports uint64                  // number of full instance reports received
	connectedAt time.Time               // when the last of them arrived
	listing     atomic.Pointer[listing] // replaced with Server.mu held
	duplicateAt time.Time               // see [fleet.HostState.DuplicateAt]
	duplicateIP string
	announced   string // see [fleet.HostState.LastAnnounced]

	version  uint64        // of the server at the host's last change
	position *list.Element // in Server.byVersion
}

// listing is what a host has reported about its instances. It is shared with readers, so a report replaces it. That
// takes a while, and is done without the server's lock, for which the reports of all other hosts would queue.
type listing struct {
	instances, tasks []*fleet.Instance // sorted by ID
	rejected         []fleet.Instance  // those that failed authorization
	exitedIDs        []string          // sorted; those that the host has recently stopped reporting
	exitedAt         []time.Time       // when, for each of exitedIDs
}

// clone returns a copy without the exits that are older than exitRetention.
func (l *listing) clone(now time.Time) *listing {
	next := &listing{instances: slices.Clone(l.instances), tasks: slices.Clone(l.tasks), rejected: slices.Clone(l.rejected)}
	next.exitedIDs, next.exitedAt = slices.Grow(next.exitedIDs, len(l.exitedIDs)), slices.Grow(next.exitedAt, len(l.exitedIDs))
	for i, at := range l.exitedAt {
		if now.Sub(at) <= exitRetention {
			next.exitedIDs, next.exitedAt = append(next.exitedIDs, l.exitedIDs[i]), append(next.exitedAt, at)
		}
	}
	return next
}

func (l *listing) addExit(id string, at time.Time) {
	if i, found := slices.BinarySearch(l.exitedIDs, id); found {
		l.exitedAt[i] = at
	} else {
		l.exitedIDs, l.exitedAt = slices.Insert(l.exitedIDs, i, id), slices.Insert(l.exitedAt, i, at)
	}
}

func (l *listing) forgetExit(id string) {
	if i, found := slices.BinarySearch(l.exitedIDs, id); found {
		l.exitedIDs, l.exitedAt = slices.Delete(l.exitedIDs, i, i+1), slices.Delete(l.exitedAt, i, i+1)
	}
}

// contact holds what every message from a host updates. It needs no lock, because heartbeats would
// otherwise queue for the server's lock, and delay the reports of exits.
type contact struct {
	lastSeen atomic.Pointer[time.Time]
	capacity atomic.Pointer[pb.HostCapacity]
	usage    atomic.Pointer[hostUsage]
	// verifying is true while a report is being checked. The host's next messages wait meanwhile, so it
	// must not count as silent.
	verifying atomic.Bool
	// clockOffset is [fleet.HostState.ClockOffset].
	clockOffset atomic.Int64
}

// observeClock records how far the host's clock is ahead, and reports whether that has changed. It
// ignores small changes, so that network delays do not make the rounded value alternate.
func (c *contact) observeClock(offset time.Duration) (changed bool) {
	const limit = 100 * 365 * 24 * time.Hour // prevents overflow
	offset = min(max(offset, -limit), limit)
	if (offset - time.Duration(c.clockOffset.Load())).Abs() < 45*time.Second {
		return false
	}
	c.clockOffset.Store(int64(offset.Round(time.Minute)))
	return true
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
		name: h.Name, process: hello.GetSession(), opened: time.Now(), host: h, contact: &contact{},
		sendQueue: make(chan *pb.AttachResponse, sendQueueSize), closed: make(chan struct{}),
	}
	a := s.hosts[h.Name]
	if a == nil {
		a = &hostEntry{}
		a.listing.Store(&listing{})
		a.position = s.byVersion.PushBack(a)
		s.hosts[h.Name] = a
		at, _ := slices.BinarySearchFunc(s.byName, h.Name, func(e *hostEntry, name string) int { return strings.Compare(e.host.Name, name) })
		s.byName = slices.Insert(s.byName, at, a)
	}
	if a.conn != nil {
		a.conn.close("replaced by a newer connection from the same host")
	}
	c.contact.lastSeen.Store(new(time.Now()))
	c.contact.capacity.Store(hello.GetCapacity())
	a.host, a.conn, a.contact, a.reported = h, c, c.contact, false
	if a.duplicateIP == h.IP && !h.Kubernetes { // the other has been stopped
		a.duplicateAt = time.Time{}
	}
	a.leaving, a.left, c.entry = hello.GetLeaving(), false, a
	a.announced = hello.GetLastAnnounced()
	if s.gateways != nil {
		c.sendQueue <- gatewaysMessage(s.gateways) // cannot block: the queue is empty
	}
	for _, o := range s.logRequests {
		if o.query.Follow { // the host adds only its new lines
			close(o.askLocked(c, -1).merged)
		}
	}
	s.markChangedLocked(a)
	s.log.Info("host connected", "name", h.Name, "zone", h.Zone)
	return c
}

func (s *Server) markChangedLocked(e *hostEntry) {
	s.version++
	e.version = s.version
	s.byVersion.MoveToBack(e.position)
	s.changed.Notify()
}

func (s *Server) removeConn(c *conn) {
	c.close("")
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.hosts[c.name]; a != nil && a.conn == c {
		a.conn = nil
		s.markChangedLocked(a)
		s.log.Info("host disconnected", "name", c.name) // the controller warns if it stays unreachable
	}
}

// updateHost updates a host's last-seen time. It also records the heartbeat and leaving, if not nil.
func (s *Server) updateHost(c *conn, beat *pb.HostHeartbeat, leaving *pb.HostLeaving) {
	changed := time.Since(*c.contact.lastSeen.Swap(new(time.Now()))) >= fleet.UnreachableAfter
	if t := beat.GetTime(); t != nil && c.contact.observeClock(time.Until(t.AsTime())) {
		changed = true
	}
	if now := beat.GetCapacity(); now != nil {
		old := c.contact.capacity.Swap(now)
		changed = changed || old.GetUnschedulableReason() != now.GetUnschedulableReason() || old.GetPausedReason() != now.GetPausedReason()
	}
	c.recordUsage(beat.GetUsage())
	if !changed && leaving == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.hosts[c.name]
	if a == nil || a.conn != c {
		return
	}
	if leaving != nil {
		a.leaving, a.left = true, leaving.GetStopped()
		s.log.Info("host is shutting down", "name", c.name, "stopped", a.left)
	}
	if a.left {
		empty := *a.listing.Load()
		empty.instances, empty.tasks = nil, nil
		a.listing.Store(&empty)
		c.close("")
	}
	s.markChangedLocked(a)
}

// applyReport updates a host's instances. A full report replaces them all.
func (s *Server) applyReport(c *conn, r *pb.HostReport) {
	c.contact.verifying.Store(true)
	errs := s.verifyReport(c, r)
	for i, m := range r.GetInstances() {
		if m.GetGraceExpired() && !m.GetTask() && errs[i] == nil {
			s.cfg.OnForcedKill(instanceFromProto(m, fleet.Host{Name: c.name}))
		}
	}
	now := time.Now()
	a := c.entry.listing.Load().clone(now) // only the host's latest connection replaces it
	if r.GetFull() {
		a.clearInstances(now)
	}
	for _, id := range r.GetRemoved() {
		if remove(&a.instances, id); !remove(&a.tasks, id) {
			a.addExit(id, now)
		}
		a.forgetRejectedInstance(id)
	}
	// Apply exits first, to free their slots for successors.
	for _, exits := range []bool{true, false} {
		for i, m := range r.GetInstances() {
			if m.GetGraceExpired() {
				continue // sent only once the host has removed the instance
			}
			in := instanceFromProto(m, c.host)
			if in.State.HasProcess() != exits && s.acceptInstance(a, in, errs[i]) {
				a.forgetExit(in.ID)
				for _, text := range [...]*string{&in.Service, &in.Revision, &in.RevisionUID, (*string)(&in.State)} {
					*text = unique.Make(*text).Value() // thousands of instances share these few strings
				}
				in.ReportedAt = now
				a.put(&in)
			}
		}
	}
	s.replaceListing(c, a, r.GetFull(), now)
}

func (s *Server) replaceListing(c *conn, l *listing, full bool, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := c.entry
	if s.hosts[c.name] != a || a.conn != c {
		return
	}
	c.contact.lastSeen.Store(new(time.Now()))
	c.contact.verifying.Store(false)
	if a.listing.Store(l); full {
		a.reported, a.fullReports, a.connectedAt = true, a.fullReports+1, now
	}
	s.markChangedLocked(a)
}

func search(sorted []*fleet.Instance, id string) (i int, found bool) {
	return slices.BinarySearchFunc(sorted, id, func(in *fleet.Instance, id string) int { return strings.Compare(in.ID, id) })
}

func remove(sorted *[]*fleet.Instance, id string) (found bool) {
	i, found := search(*sorted, id)
	if found {
		*sorted = slices.Delete(*sorted, i, i+1)
	}
	return found
}

func (l *listing) put(in *fleet.Instance) {
	remove(&l.instances, in.ID)
	remove(&l.tasks, in.ID)
	list := &l.instances
	if in.Task {
		list = &l.tasks
	}
	i, _ := search(*list, in.ID)
	*list = slices.Insert(*list, i, in)
}

// all returns the host's instances and tasks.
func (l *listing) all() []*fleet.Instance { return slices.Concat(l.instances, l.tasks) }

// clearInstances empties a host's instance list before it is replaced, remembering which had exited.
func (l *listing) clearInstances(now time.Time) {
	for _, t := range l.all() {
		if !t.State.HasProcess() {
			l.addExit(t.ID, now)
		}
	}
	l.instances, l.tasks, l.rejected = nil, nil, nil
}

func instanceFromProto(r *pb.InstanceReport, h fleet.Host) fleet.Instance {
	return fleet.Instance{
		ID: r.GetId(), Slot: r.GetSlot(), Service: r.GetService(), Revision: r.GetRevision(), RevisionUID: r.GetRevisionUid(),
		Host: h.Name, Zone: cmp.Or(r.GetZone(), h.Zone), Address: r.GetAddress(), State: fleet.InstanceState(r.GetState()),
		RedirectsToHTTPS: r.GetRedirectsToHttps(), Pod: r.GetPod(), Node: r.GetNode(), WaitReason: fleet.WaitReason(r.GetWaitReason()),
		Task: r.GetTask(), MTLS: r.GetMtls(), WildcardListener: r.GetWildcardListener(), Sleep: fleet.SleepGeneration(r.GetSleepGeneration()),
		AwaitsReadiness: r.GetAwaitsReadiness(), RestoredFrom: r.GetRestoredFrom(), PodAddress: r.GetPodAddress(), TunnelPort: int(r.GetTunnelPort()),
		Pid: int(r.GetPid()), Restarts: int(r.GetRestarts()), RestartGeneration: r.GetRestartGeneration(),
		LiveFor: r.GetLiveFor().AsDuration(), Detail: r.GetDetail(), LastLines: r.GetLastLines(), FailedLaunches: int(r.GetFailedLaunches()),
		HostError: r.GetHostError(), ExitReason: fleet.ExitReason(r.GetExitReason()), EarlyExits: int(r.GetEarlyExits()),
		ExitStatus: r.GetExitStatus(), Adopted: r.GetAdopted(), PreviousExit: r.GetPreviousExit(),
		SelfReport: wire.SelfReport(r.GetSelfReport()), UnavailableCredits: strandedCredits(r.GetStrandedCredits()),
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

// States returns a copy of every host that has connected, sorted by name. An instance's uptime (LiveFor)
// keeps advancing between reports for as long as its host is reachable.
func (s *Server) States() []fleet.HostState {
	hosts, now := s.ChangesSince(0).Hosts, time.Now()
	for k := range hosts {
		h := &hosts[k]
		h.Instances, h.Tasks = slices.Clone(h.Instances), slices.Clone(h.Tasks)
		for _, instances := range [][]*fleet.Instance{h.Instances, h.Tasks} {
			for i := range instances {
				in := *instances[i]
				in.LiveFor, in.ReportedAt = h.LiveFor(in, now), time.Time{}
				instances[i] = &in
			}
		}
	}
	return hosts
}

// ChangesSince returns the hosts that changed after version, or all hosts sorted by name if version is
// zero or dates from an earlier leadership term. A host keeps the same slices until its next report.
func (s *Server) ChangesSince(version uint64) fleet.HostChanges {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, now := fleet.HostChanges{Version: s.version, Complete: version < s.firstVersion}, time.Now()
	if out.Complete {
		out.Hosts = make([]fleet.HostState, len(s.byName))
		for i, e := range s.byName {
			out.Hosts[i] = e.state(now)
		}
		return out
	}
	for p := s.byVersion.Back(); p != nil && p.Value.(*hostEntry).version > version; p = p.Prev() {
		out.Hosts = append(out.Hosts, p.Value.(*hostEntry).state(now))
	}
	return out
}

func (e *hostEntry) state(now time.Time) fleet.HostState {
	capacity, l := e.contact.capacity.Load(), e.listing.Load()
	st := fleet.HostState{
		Host: e.host, Connected: e.conn != nil, SinceLastSeen: max(now.Sub(*e.contact.lastSeen.Load()), 0), Reported: e.reported,
		Leaving: e.leaving, Left: e.left, FreeBytes: capacity.GetFreeBytes(), UnschedulableReason: capacity.GetUnschedulableReason(),
		MilliCPU: capacity.GetMilliCpu(), Labels: capacity.GetLabels(), PausedReason: capacity.GetPausedReason(),
		MemoryBytes: capacity.GetMemoryBytes(), NoLimitsReason: capacity.GetNoLimitsReason(),
		RefusesLimits: capacity.GetRefusesLimits(), AdminsOnly: capacity.GetAdminsOnly(),
		DeniedNamespaces:   capacity.GetDeniedNamespaces(),
		Problems:           hostProblems(capacity),
		NoContainerRuntime: capacity.GetNoContainerRuntime(), Volumes: capacity.GetVolumes(),
		WrittenVolumes: capacity.GetWrittenVolumes(), ManagedVolumes: capacity.GetManagedVolumes(), VolumeWriters: volumeWriters(capacity),
		FullReports: e.fullReports, ConnectedAt: e.connectedAt, ClockOffset: time.Duration(e.contact.clockOffset.Load()),
		Instances: slices.Clip(l.instances), Tasks: slices.Clip(l.tasks), RecentlyExited: slices.Clip(l.exitedIDs),
		Rejected: slices.Clone(l.rejected), DuplicateAt: e.duplicateAt, DuplicateIP: e.duplicateIP, LastAnnounced: e.announced,
	}
	if e.conn != nil && e.contact.verifying.Load() {
		st.SinceLastSeen = 0
	}
	return st
}

func hostProblems(capacity *pb.HostCapacity) (out []fleet.HostProblem) {
	for _, p := range capacity.GetProblems() {
		out = append(out, fleet.HostProblem{Reason: fleet.ProblemReason(p.GetReason()), Cause: p.GetDetail(), Volume: p.GetVolume()})
	}
	return out
}

func volumeWriters(capacity *pb.HostCapacity) (out []fleet.VolumeWriter) {
	for _, w := range capacity.GetVolumeWriters() {
		out = append(out, fleet.VolumeWriter{
			Volume: w.GetVolume(), SubPath: w.GetSubPath(), Shared: w.GetShared(),
			Service: w.GetService(), Revision: w.GetRevision(), RevisionUID: w.GetRevisionUid(), Task: w.GetTask(),
		})
	}
	return out
}

// Changed returns a channel that is closed when a host's state next changes. Values that merely grow
// with time, such as uptime, do not trigger it.
func (s *Server) Changed() <-chan struct{} { return s.changed.Wait() }

// CachedLister is a cheaper way to poll a Server's hosts: it caches each host's list of instances.
type CachedLister struct{ *Server }

// CachedLister returns a host lister for callers that poll often and do not need current uptimes.
func (s *Server) CachedLister() CachedLister { return CachedLister{s} }

// States returns every host's state, like [Server.States], but caches a host's instances until its
// next report. Callers must not modify the slices. Instance uptimes do not advance between reports.
func (l CachedLister) States() []fleet.HostState { return l.ChangesSince(0).Hosts }
