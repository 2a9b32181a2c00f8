package hostrpc_test

import (
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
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

func TestChangesSince_ReturnsOnlyChangedHosts(t *testing.T) {
	p := newFixture(t, nil, func(c *hostrpc.Config) { c.Signer = nil })
	connect := func(name string) {
		t.Helper()
		changed := p.Changed()
		if _, _, err := p.dial(t, name, name); err != nil {
			t.Fatal(err)
		}
		<-changed
	}
	connect("beta")
	first := p.ChangesSince(0)
	connect("alpha")
	second := p.ChangesSince(first.Version)
	if !first.Complete || second.Complete || len(second.Hosts) != 1 || second.Hosts[0].Name != "alpha" {
		t.Errorf("changes = %+v, then %+v; want all hosts, then only alpha", first, second)
	}
	if all := p.ChangesSince(0).Hosts; len(all) != 2 || all[0].Name != "alpha" {
		t.Errorf("all hosts = %+v, want alpha and beta", all)
	}
	p.StepDown("no longer the leader")
	if got := p.ChangesSince(second.Version); !got.Complete || len(got.Hosts) != 0 {
		t.Errorf("changes after stepping down = %+v, want a complete, empty list", got)
	}
}
