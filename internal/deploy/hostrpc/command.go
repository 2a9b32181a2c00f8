package hostrpc

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Prepare asks a host to fetch a revision's artifact and check that its command can run.
func (s *Server) Prepare(ctx context.Context, e view.Epoch, host, revision string, t workload.Template) error {
	prepare := &pb.PrepareCommand{Revision: revision, Template: templatepb.TemplateProto(t)}
	return s.sendCommand(ctx, e, host, &pb.HostCommand{Command: &pb.HostCommand_Prepare{Prepare: prepare}})
}

// Assign asks a host to start the instance that the assignment describes, and to keep it running.
func (s *Server) Assign(ctx context.Context, e view.Epoch, host string, a workload.Assignment) error {
	assign, err := s.AssignCommand(host, a)
	if err != nil {
		return err
	}
	return s.sendCommand(ctx, e, host, &pb.HostCommand{Command: &pb.HostCommand_Assign{Assign: assign}})
}

// AssignCommand returns the message for an assignment to host, with the token that proves it.
func (s *Server) AssignCommand(host string, a workload.Assignment) (*pb.AssignCommand, error) {
	c := s.hostConn(host)
	if c == nil {
		return nil, unreachableError(host, ErrNotConnected)
	}
	return s.assignCommand(c.host, a)
}

// assignCommand is like AssignCommand, for a host that need not be connected yet.
func (s *Server) assignCommand(host fleet.Host, a workload.Assignment) (*pb.AssignCommand, error) {
	token, err := s.assignmentToken(host, a)
	if err != nil {
		return nil, err
	}
	return &pb.AssignCommand{
		Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID, Group: a.Group,
		Template: templatepb.TemplateProto(a.Template), RestartGeneration: a.RestartGeneration, MinReady: durationpb.New(a.MinReady),
		AssignmentToken: token, ProbeHostNames: a.ProbeHostNames, SleepGeneration: uint64(a.Sleep), Tasks: taskSourceProto(a),
		Replaces: wire.MapSlice(a.Replaces, stopProto), KeepInstance: a.KeepInstance, UserNumber: a.UserNumber.Index, UserHolder: a.UserNumber.Holder,
		DisruptionBudget: wire.BudgetProto(a.Budget), NeedsIsolation: a.UserNumber.NeedsIsolation, WorkloadUid: a.UserNumber.WorkloadUID,
	}, nil
}

// Stop asks a host to drain and stop the instance that it runs for an earlier Assign.
func (s *Server) Stop(ctx context.Context, e view.Epoch, host string, st workload.Stop) error {
	return s.sendCommand(ctx, e, host, &pb.HostCommand{Command: &pb.HostCommand_Stop{Stop: stopProto(st)}})
}

func stopProto(st workload.Stop) *pb.StopCommand {
	return &pb.StopCommand{
		Slot: st.Slot, RevisionUid: st.RevisionUID, Drain: durationpb.New(st.Drain), Reason: st.Reason,
		KeepLogs: true,
	}
}

// PermitExit tells a host that is waiting to shut down that it may now exit.
func (s *Server) PermitExit(ctx context.Context, e view.Epoch, host string, r workload.ExitPermission) error {
	release := &pb.ReleaseCommand{Empty: r.Empty, Reason: r.Reason}
	return s.sendCommand(ctx, e, host, &pb.HostCommand{Command: &pb.HostCommand_Release{Release: release}})
}

// sendCommand sends cmd to a host and waits for the result.
func (s *Server) sendCommand(ctx context.Context, e view.Epoch, host string, cmd *pb.HostCommand) error {
	c := s.hostConn(host)
	if c == nil {
		return unreachableError(host, ErrNotConnected)
	}
	if err := ctx.Err(); err != nil {
		return unreachableError(host, err)
	}
	cmd.Id, cmd.Epoch = rand.Text(), wire.EpochProto(e)
	result := make(chan *pb.CommandResult, 1)
	c.pendingCommands.Store(cmd.GetId(), pendingCommand{cmd.GetPrepare().GetTemplate(), result})
	defer c.pendingCommands.Delete(cmd.GetId())
	if err := c.enqueue(ctx, &pb.AttachResponse{Message: &pb.AttachResponse_Command{Command: cmd}}); err != nil {
		return err
	}
	select {
	case r := <-result:
		return resultError(r)
	case <-c.closed:
	case <-ctx.Done():
	}
	select {
	case r := <-result:
		return resultError(r)
	default:
		cause := ErrNoResponse
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			cause = fmt.Errorf("%w: %w", cause, ctx.Err())
		}
		return errcode.New(errcode.Unknown, "", "cannot confirm that host %q executed the command: %w", host, cause)
	}
}

// pendingCommand is a command sent to a host that has not answered yet.
type pendingCommand struct {
	preparing *pb.Template           // nil unless it is a Prepare command
	result    chan *pb.CommandResult // buffered
}

// isPreparing reports whether host is executing a Prepare command for a matching template, or runs a one-off
// instance of one. The host has then been chosen to run the template, but the store does not show that.
func (s *Server) isPreparing(host string, match func(workload.Template) bool) bool {
	if c := s.hostConn(host); c != nil {
		for _, pending := range c.pendingCommands.Range {
			if t := pending.(pendingCommand).preparing; t != nil && match(templatepb.TemplateFromProto(t)) {
				return true
			}
		}
	}
	return s.hasOneOff(host, func(a *pb.AssignCommand) bool { return match(templatepb.TemplateFromProto(a.GetTemplate())) })
}

func unreachableError(host string, cause error) error {
	return errcode.New(errcode.Unavailable, "", "cannot reach host %q: %w", host, cause)
}

func (s *Server) hostConn(host string) *conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.hosts[host]; a != nil {
		return a.conn
	}
	return nil
}

// resultError returns the error that a host reported for a command, or nil if it succeeded.
func resultError(r *pb.CommandResult) error {
	if r.GetError() == "" {
		return nil
	}
	return errcode.New(knownCode(r.GetCode()), "", "%s", r.GetError())
}

func knownCode(name string) errcode.Code {
	if code := errcode.Code(name); code.Known() {
		return code
	}
	return errcode.Internal
}

// SetGateways sends the gateway list to every connected host, and to those that connect later. It has
// no effect once this replica has stopped being the leader.
func (s *Server) SetGateways(e view.Epoch, gs []service.Gateway) {
	list := &pb.GatewayList{Epoch: wire.EpochProto(e)}
	for _, g := range gs {
		list.Gateways = append(list.Gateways, &pb.GatewayAddress{Name: g.Name, CreditAddress: g.HostAddress})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stepDownReason != "" || proto.Equal(list, s.gateways) {
		return
	}
	s.gateways = list
	for _, a := range s.hosts {
		if a.conn == nil {
			continue
		}
		select {
		case a.conn.sendQueue <- gatewaysMessage(list):
		default:
			// The host will get the list when it reconnects.
			a.conn.close("the host is not reading its stream: send queue is full")
		}
	}
}

func gatewaysMessage(l *pb.GatewayList) *pb.AttachResponse {
	return &pb.AttachResponse{Message: &pb.AttachResponse_Gateways{Gateways: l}}
}
