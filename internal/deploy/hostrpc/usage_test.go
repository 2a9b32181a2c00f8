package hostrpc

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestUsage_CoversOnlyRecentMeasurementsOfRunningInstances(t *testing.T) {
	instance := func(id string, state fleet.InstanceState) *pb.InstanceReport {
		return &pb.InstanceReport{Id: id, Service: "web", State: string(state), Task: id == "a"}
	}
	measure := func(s *Server, c *conn, id string, n int64) {
		s.updateHost(c, &pb.HostHeartbeat{Usage: map[string]*pb.ResourceUsage{id: {MilliCpu: n, MemoryBytes: n}}}, nil)
	}
	// Instance a on host alpha has 1 unit of each resource, and instance b on another host has 10.
	for name, test := range map[string]struct {
		change     func(s *Server, alpha *conn)
		ofA, total int64 // zero means unset
	}{
		"unchanged":               {func(s *Server, c *conn) { s.updateHost(c, &pb.HostHeartbeat{}, nil) }, 1, 11},
		"another host's instance": {func(s *Server, c *conn) { measure(s, c, "b", 500) }, 0, 10},
		"absurd value":            {func(s *Server, c *conn) { measure(s, c, "a", math.MaxInt64) }, maxMilliCPU, maxMilliCPU + 10},
		"disconnected":            {(*Server).removeConn, 0, 10},
		"silent":                  {func(*Server, *conn) { time.Sleep(fleet.UnreachableAfter) }, 0, 0},
		"stale": {func(s *Server, c *conn) {
			time.Sleep(maxUsageAge + time.Second)
			s.updateHost(c, &pb.HostHeartbeat{}, nil)
		}, 0, 0},
		"exited": {func(s *Server, c *conn) {
			s.applyReport(c, &pb.HostReport{Instances: []*pb.InstanceReport{instance("a", fleet.InstanceExited)}})
		}, 0, 10},
		"not measured yet": {func(s *Server, c *conn) {
			s.applyReport(c, &pb.HostReport{Instances: []*pb.InstanceReport{instance("c", fleet.InstanceLive)}})
		}, 1, 11},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := New(Config{})
			connect := func(host, id string, n int64) *conn {
				c := s.addConn(fleet.Host{Name: host}, &pb.HostHello{}, 0)
				s.applyReport(c, &pb.HostReport{Full: true, Instances: []*pb.InstanceReport{instance(id, fleet.InstanceLive)}})
				version := s.ChangesSince(0).Version
				if measure(s, c, id, n); s.ChangesSince(0).Version != version {
					t.Errorf("%s: a measurement counts as a change of the host", name)
				}
				return c
			}
			connect("beta", "b", 10)
			test.change(s, connect("alpha", "a", 1))
			check := func(what string, got *pb.ResourceUsage, want int64) {
				if got.GetMilliCpu() != want || (got == nil) != (want == 0) {
					t.Errorf("%s: usage of %s = %v, want %d", name, what, got, want)
				}
			}
			check("a", s.InstanceUsage("alpha", "a"), test.ofA)
			check("web", s.WorkloadUsage("web")["web"], test.total)
			check("web, among all", s.WorkloadUsage("")["web"], test.total)
		})
	}
}
