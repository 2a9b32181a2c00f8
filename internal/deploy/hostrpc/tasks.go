package hostrpc

import (
	"context"
	"encoding/json"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// JobTasks hands the tasks of jobs to the workers of their runs. grant is a worker's verified
// assignment.
type JobTasks interface {
	LeaseTask(ctx context.Context, grant fleet.Placement) (*workload.TaskAttempt, error)
	FinishTask(ctx context.Context, grant fleet.Placement, lease, failure string) error
}

// LeaseJobTask returns the next attempt for one of the calling host's job workers.
func (s *Server) LeaseJobTask(ctx context.Context, r *pb.LeaseJobTaskRequest) (*pb.LeaseJobTaskResponse, error) {
	grant, err := s.verifyGrant(ctx, r.GetAssignmentToken())
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	attempt, err := s.cfg.JobTasks(grant).LeaseTask(ctx, grant)
	if attempt == nil {
		return &pb.LeaseJobTaskResponse{}, errcode.ToGRPC(err)
	}
	return &pb.LeaseJobTaskResponse{Lease: attempt.Lease, Index: int32(attempt.Index), Attempt: int32(attempt.Attempt)}, nil
}

// FinishJobTask records the result of an attempt.
func (s *Server) FinishJobTask(ctx context.Context, r *pb.FinishJobTaskRequest) (*pb.FinishJobTaskResponse, error) {
	grant, err := s.verifyGrant(ctx, r.GetAssignmentToken())
	if err == nil {
		err = s.cfg.JobTasks(grant).FinishTask(ctx, grant, r.GetLease(), r.GetError())
	}
	return &pb.FinishJobTaskResponse{}, errcode.ToGRPC(err)
}

// verifyGrant returns the content of an assignment token, if it makes the calling host a job's worker.
func (s *Server) verifyGrant(ctx context.Context, token string) (grant fleet.Placement, err error) {
	host, err := s.cfg.PeerName(ctx)
	if err != nil {
		return grant, errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	if s.cfg.Signer == nil {
		return grant, errcode.New(errcode.Unavailable, "", "this server does not run jobs")
	}
	if token == "" {
		return grant, errcode.New(errcode.Invalid, "", "the request has no assignment token")
	}
	payload, err := s.cfg.Signer.VerifyAssignment(token)
	if err != nil || json.Unmarshal(payload, &grant) != nil || grant.Host != host || grant.QueueID == "" {
		return grant, errcode.New(errcode.Forbidden, "", "the token does not make host %s a worker of any run", host)
	}
	return grant, nil
}

func taskSourceProto(a workload.Assignment) *pb.TaskSource {
	if !a.RunsTasks() {
		return nil
	}
	t := a.Tasks
	return &pb.TaskSource{
		Queue: t.Queue, QueueId: t.QueueID, Count: int32(t.Count), Timeout: durationpb.New(t.Timeout), ScheduledTime: t.ScheduledTime,
	}
}
