package hostrpc

import (
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// maxUsageAge is how long a host's measurements are used. It sends new ones every 10 s.
const maxUsageAge = 35 * time.Second

// These bound what a host can report for an instance, so that sums cannot overflow.
const (
	maxMilliCPU    = 1 << 24
	maxMemoryBytes = 1 << 46
)

// hostUsage is a host's latest measurement. Only the API and the autoscaler read it, so it is no part of [fleet.HostState].
type hostUsage struct {
	at        time.Time
	listing   *listing        // when it arrived
	instances []instanceUsage // sorted by ID
}

type instanceUsage struct {
	id, workload          string
	milliCPU, memoryBytes int64
}

// recordUsage keeps the measurements of those instances that the host is known to run.
func (c *conn) recordUsage(reported map[string]*pb.ResourceUsage) {
	if len(reported) == 0 {
		return
	}
	u := &hostUsage{at: time.Now(), listing: c.entry.listing.Load()}
	for _, in := range u.listing.all() {
		if m := reported[in.ID]; m != nil && in.State.HasProcess() {
			u.instances = append(u.instances, instanceUsage{
				id: in.ID, workload: in.Service,
				milliCPU: min(max(m.GetMilliCpu(), 0), maxMilliCPU), memoryBytes: min(max(m.GetMemoryBytes(), 0), maxMemoryBytes),
			})
		}
	}
	slices.SortFunc(u.instances, func(a, b instanceUsage) int { return strings.Compare(a.id, b.id) })
	c.contact.usage.Store(u)
}

// currentUsage returns the recent measurements of the instances that still run. c may be nil.
func (c *conn) currentUsage() []instanceUsage {
	if c == nil {
		return nil
	}
	u, l := c.contact.usage.Load(), c.entry.listing.Load()
	switch {
	case u == nil || time.Since(u.at) > maxUsageAge || time.Since(*c.contact.lastSeen.Load()) >= fleet.UnreachableAfter:
		return nil
	case u.listing == l:
		return u.instances
	}
	// Later calls reuse the result, unless a new measurement has arrived.
	current := &hostUsage{at: u.at, listing: l}
	current.instances = slices.DeleteFunc(slices.Clone(u.instances), func(i instanceUsage) bool { return !l.runs(i.id) })
	c.contact.usage.CompareAndSwap(u, current)
	return current.instances
}

func (l *listing) runs(id string) bool {
	for _, list := range [...][]*fleet.Instance{l.instances, l.tasks} {
		if i, found := search(list, id); found {
			return list[i].State.HasProcess()
		}
	}
	return false
}

// InstanceUsage returns what an instance uses, or nil unless its host has recently said so.
func (s *Server) InstanceUsage(host, id string) *pb.ResourceUsage {
	all := s.hostConn(host).currentUsage()
	i, found := slices.BinarySearchFunc(all, id, func(u instanceUsage, id string) int { return strings.Compare(u.id, id) })
	if !found {
		return nil
	}
	return &pb.ResourceUsage{MilliCpu: all[i].milliCPU, MemoryBytes: all[i].memoryBytes}
}

// InstanceCPU is like [Server.InstanceUsage] for the CPU alone.
func (s *Server) InstanceCPU(host, id string) (milliCPU int64, ok bool) {
	u := s.InstanceUsage(host, id)
	return u.GetMilliCpu(), u != nil
}

// WorkloadUsage sums [Server.InstanceUsage] for the named service, pool or job, or for each if the name is empty.
func (s *Server) WorkloadUsage(name string) map[string]*pb.ResourceUsage {
	s.mu.Lock()
	conns := make([]*conn, len(s.byName))
	for i, e := range s.byName {
		conns[i] = e.conn
	}
	s.mu.Unlock()
	sums := map[string]*pb.ResourceUsage{}
	for _, c := range conns {
		for _, u := range c.currentUsage() {
			if name != "" && u.workload != name {
				continue
			}
			sum := sums[u.workload]
			if sum == nil {
				sum = &pb.ResourceUsage{}
				sums[u.workload] = sum
			}
			sum.MilliCpu += u.milliCPU
			sum.MemoryBytes += u.memoryBytes
		}
	}
	return sums
}
