package taskqueue

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
)

// This file is the leader's side of the worker API. It authorizes the instances for which hosts
// call, and passes their requests to the task queues.

// WorkerServer implements QueueWorkerService. All fields are required.
type WorkerServer struct {
	pb.UnimplementedQueueWorkerServiceServer

	Queues *Manager
	// PeerName returns the name of the authenticated host.
	PeerName func(context.Context) (string, error)
	Verify   fleet.TokenVerifier
	// CheckAssigned returns an error unless the host may still be running the workload. Tokens do not expire.
	CheckAssigned func(context.Context, fleet.Placement) error
	// PoolWorker returns the queue of a pool's instance, and whether its revision may lease now.
	PoolWorker func(fleet.Placement) (queue string, mayLease bool, err error)
	// SpansHosts reports whether a worker's revision also runs on other hosts.
	SpansHosts func(fleet.Placement) bool
	// RecordTask receives the result of each attempt.
	RecordTask func(p fleet.Placement, failed bool)
	// InPreview reports whether a workload belongs to a preview.
	InPreview func(workload string) bool
}

// authorize checks that the calling host runs the instance, and that the queue is not a job's.
func (s *WorkerServer) authorize(ctx context.Context, c *pb.QueueCaller) (fleet.Placement, error) {
	host, err := s.PeerName(ctx)
	if err != nil {
		return fleet.Placement{}, errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	if c.GetAssignmentToken() == "" {
		return fleet.Placement{}, errcode.New(errcode.Invalid, "", "the request has no assignment token")
	}
	p, err := s.Verify.VerifyPlacement(c.GetAssignmentToken(), host, c.GetInstance())
	if err != nil {
		return p, errcode.Wrap(errcode.Forbidden, "", err)
	}
	return p, tasklimit.CheckUserQueue(c.GetQueue())
}

var actions = map[pb.LeaseSettlement_Action]Action{
	pb.LeaseSettlement_ACTION_COMPLETE: Complete,
	pb.LeaseSettlement_ACTION_FAIL:     Fail,
	pb.LeaseSettlement_ACTION_EXTEND:   Extend,
}

// SettleAndLease needs only the lease itself to settle a task, so that a replaced worker's results
// still count.
func (s *WorkerServer) SettleAndLease(ctx context.Context, r *pb.SettleAndLeaseRequest) (*pb.SettleAndLeaseResponse, error) {
	p, err := s.authorize(ctx, r.GetCaller())
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	ref := Ref{Name: r.GetCaller().GetQueue()}
	req := LeaseRequest{
		Holder: r.GetCaller().GetInstance(), Max: int(r.GetMaxTasks()),
		Duration: r.GetLeaseDuration().AsDuration(), Wait: min(r.GetWait().AsDuration(), tasklimit.MaxWait),
		Host: p.Host, HasOtherHosts: func() bool { return s.SpansHosts(p) },
		Allowed: func() bool {
			queue, mayLease, err := s.PoolWorker(p)
			return err == nil && mayLease && queue == ref.Name
		},
	}
	if req.Max != 0 {
		if queue, _, err := s.PoolWorker(p); errors.Is(err, errcode.Unavailable) {
			return nil, errcode.ToGRPC(err)
		} else if err == nil && queue != ref.Name {
			return nil, errcode.ToGRPC(tasklimit.WrongQueueError(p.Service, ref.Name))
		} else if err != nil && len(r.GetSettlements()) == 0 {
			return nil, errcode.ToGRPC(err)
		}
	}
	batch := make([]Settlement, len(r.GetSettlements()))
	for i, x := range r.GetSettlements() {
		batch[i] = Settlement{Action: actions[x.GetAction()], Lease: x.GetLease(), Message: x.GetError(), Duration: req.Duration}
	}
	tasks, rejected, err := s.Queues.SettleAndLease(ctx, ref, batch, req)
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	resp := &pb.SettleAndLeaseResponse{}
	for i, err := range rejected {
		if e, ok := errors.AsType[*errcode.Error](err); ok {
			resp.Rejected = append(resp.Rejected, &pb.RejectedSettlement{Lease: batch[i].Lease, Code: string(e.Code), Reason: e.Reason, Message: e.Message})
		} else if err == nil && batch[i].Action != Extend {
			s.RecordTask(p, batch[i].Action == Fail)
		}
	}
	for _, t := range tasks {
		resp.Tasks = append(resp.Tasks, &pb.LeasedTask{
			Id: t.ID, Lease: t.Lease, Attempt: int32(t.Attempts), Payload: t.Data, ExpiresIn: durationpb.New(time.Until(t.ExpiresAt)),
		})
	}
	return resp, nil
}

// Enqueue publishes tasks on behalf of an instance's workload.
func (s *WorkerServer) Enqueue(ctx context.Context, r *pb.EnqueueRequest) (*pb.EnqueueResponse, error) {
	p, err := s.authorize(ctx, r.GetCaller())
	if err == nil {
		err = s.CheckAssigned(ctx, p)
	}
	if err == nil && s.InPreview(p.Service) {
		err = errcode.New(errcode.Forbidden, "", "%s belongs to a preview, so it cannot publish tasks for the live workers", p.Service)
	}
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	batch := Batch{Key: r.GetIdempotencyKey(), Publisher: p.Service}
	for _, payload := range r.GetPayloads() {
		batch.Payloads = append(batch.Payloads, json.RawMessage(payload))
	}
	receipt, err := s.Queues.Publish(ctx, Ref{Name: r.GetCaller().GetQueue()}, batch)
	return &pb.EnqueueResponse{FirstId: receipt.First, Duplicate: receipt.Duplicate}, errcode.ToGRPC(err)
}

// ReleaseLeases ends the leases of an instance that has exited.
func (s *WorkerServer) ReleaseLeases(ctx context.Context, r *pb.ReleaseLeasesRequest) (*pb.ReleaseLeasesResponse, error) {
	c := r.GetCaller()
	_, err := s.authorize(ctx, c)
	if err == nil {
		err = s.Queues.Release(ctx, Ref{Name: c.GetQueue()}, c.GetInstance(), r.GetRefund(), r.GetError())
	}
	return &pb.ReleaseLeasesResponse{}, errcode.ToGRPC(err)
}
