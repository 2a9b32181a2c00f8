package hostrpc_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// rejectingSigner returns a token's payload, but finds every signature invalid.
type rejectingSigner struct{ hostrpc.PlainSigner }

func (rejectingSigner) VerifyAssignment(token string) ([]byte, error) {
	return []byte(token), errors.New("invalid signature")
}

// grantRecorder records the grants that reach the job controller.
type grantRecorder struct{ grants []fleet.Placement }

func (r *grantRecorder) LeaseTask(_ context.Context, grant fleet.Placement) (*workload.TaskAttempt, error) {
	r.grants = append(r.grants, grant)
	return &workload.TaskAttempt{Lease: "lease"}, nil
}

func (r *grantRecorder) FinishTask(_ context.Context, grant fleet.Placement, _, _ string) error {
	r.grants = append(r.grants, grant)
	return nil
}

// placement returns a slot without a port, and its token. It is a job's worker if queueID is set.
func placement(t *testing.T, host, name, queueID string) (fleet.Placement, string) {
	t.Helper()
	p := fleet.Placement{Host: host, Service: name, Revision: name + "-00001", Slot: name + "-00001.0", NoPort: true, QueueID: queueID}
	token, err := json.Marshal(p)
	if err != nil {
		t.Fatal(err)
	}
	return p, string(token)
}

func TestJobTasks_RequireTheHostsOwnGrant(t *testing.T) {
	for _, c := range []struct {
		name, host, queueID string
		signer              hostrpc.Signer
		want                errcode.Code
	}{
		{"own grant", "alpha", "q", hostrpc.PlainSigner{}, ""},
		{"another host's token", "beta", "q", hostrpc.PlainSigner{}, errcode.Forbidden},
		{"a service's token", "alpha", "", hostrpc.PlainSigner{}, errcode.Forbidden},
		{"forged token", "alpha", "q", rejectingSigner{}, errcode.Forbidden},
	} {
		jobs := &grantRecorder{}
		s := hostrpc.New(hostrpc.Config{
			PeerName: func(context.Context) (string, error) { return "alpha", nil },
			Signer:   c.signer, JobTasks: func(fleet.Placement) hostrpc.JobTasks { return jobs },
		})
		grant, token := placement(t, c.host, "resize", c.queueID)
		_, leaseErr := s.LeaseJobTask(t.Context(), &pb.LeaseJobTaskRequest{AssignmentToken: token})
		_, finishErr := s.FinishJobTask(t.Context(), &pb.FinishJobTaskRequest{AssignmentToken: token, Lease: "lease"})
		if errcode.CodeOf(leaseErr) != c.want || errcode.CodeOf(finishErr) != c.want {
			t.Errorf("%s: got errors %v and %v, want code %q", c.name, leaseErr, finishErr, c.want)
		}
		var want []fleet.Placement
		if c.want == "" {
			want = []fleet.Placement{grant, grant}
		}
		if !slices.Equal(jobs.grants, want) {
			t.Errorf("%s: the controller got grants %v, want %v", c.name, jobs.grants, want)
		}
	}
}

func TestStates_KeepTasksApartFromInstances(t *testing.T) {
	p := newFixture(t, nil)
	instance := func(name, queueID string, task bool) *pb.InstanceReport {
		slot, token := placement(t, "alpha", name, queueID)
		return &pb.InstanceReport{
			Id: fleet.InstanceID(strings.Repeat("0", 26), slot.Host, slot.Slot, ""), Service: name, Revision: slot.Revision, Slot: slot.Slot,
			State: string(fleet.InstanceLive), AssignmentToken: token, Task: task,
		}
	}
	stream, _, err := p.dial(t, "alpha", "alpha")
	if err != nil {
		t.Fatal(err)
	}
	report := &pb.HostReport{Full: true, Instances: []*pb.InstanceReport{
		instance("job", "q", true), instance("pool", "", false), instance("unflagged-job", "q", false), instance("flagged-pool", "", true),
	}}
	if err := stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: report}}); err != nil {
		t.Fatal(err)
	}
	names := func(instances []*fleet.Instance) string {
		var out []string
		for _, inst := range instances {
			out = append(out, inst.Service)
		}
		slices.Sort(out)
		return strings.Join(out, " ")
	}
	current := p.await(t, "the report", func(st fleet.HostState) bool { return st.FullReports == 1 })
	if got := names(hosttest.Pointers(current.Rejected)); got != "flagged-pool unflagged-job" {
		t.Errorf("rejected %q, want the instances whose flag contradicts their token", got)
	}
	for _, st := range []fleet.HostState{current, p.CachedLister().States()[0]} {
		if names(st.Instances) != "pool" || names(st.Tasks) != "job" {
			t.Errorf("got instances %q and tasks %q, want pool and job", names(st.Instances), names(st.Tasks))
		}
	}
}
