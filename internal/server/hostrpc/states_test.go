package hostrpc_test

import (
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/server/hostrpc"
)

// Hosts coalesce reports, so the leader may see an instance removed without seeing it exit.
func TestStates_TrackRecentlyExitedInstances(t *testing.T) {
	p := newFixture(t, nil, func(c *hostrpc.Config) { c.Signer = nil })
	report := func(r *pb.HostReport) {
		t.Helper()
		st, _, err := p.dial(t, "alpha", "alpha")
		if err != nil {
			t.Fatal(err)
		}
		if err := st.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: r}}); err != nil {
			t.Fatal(err)
		}
	}
	instance := func(id string, s fleet.InstanceState) *pb.InstanceReport {
		return &pb.InstanceReport{Id: id, Service: "s", State: string(s)}
	}
	report(&pb.HostReport{Full: true, Instances: []*pb.InstanceReport{
		instance("forgotten", fleet.InstanceLive), instance("gone", fleet.InstanceLive), instance("exited", fleet.InstanceExited),
	}})
	p.await(t, "the first full report", func(st fleet.HostState) bool {
		return st.FullReports == 1 && len(st.Instances) == 3 && st.RecentlyExited == nil
	})
	report(&pb.HostReport{Removed: []string{"gone"}})
	p.await(t, "the removal", func(st fleet.HostState) bool {
		return st.FullReports == 1 && slices.Equal(st.RecentlyExited, []string{"gone"})
	})
	report(&pb.HostReport{Full: true})
	p.await(t, "the second full report", func(st fleet.HostState) bool {
		return st.FullReports == 2 && len(st.Instances) == 0 && slices.Equal(st.RecentlyExited, []string{"exited", "gone"})
	})
}
