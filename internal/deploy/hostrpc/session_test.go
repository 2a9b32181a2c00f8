package hostrpc

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

type hostKey struct{}

// sessionCall is a host's Session call, which ends when its handler returns.
type sessionCall struct {
	grpc.ServerStream
	ctx      context.Context
	requests chan *pb.SessionRequest
}

func (c sessionCall) Context() context.Context     { return c.ctx }
func (sessionCall) Send(*pb.SessionResponse) error { return nil }

func (c sessionCall) Recv() (*pb.SessionRequest, error) {
	select {
	case m := <-c.requests:
		return m, nil
	case <-c.ctx.Done():
		return nil, c.ctx.Err()
	}
}

func (c sessionCall) RecvMsg(into any) error {
	m, err := c.Recv()
	into.(*sessionRequest).Output = m.GetOutput()
	return err
}

func answerSession(ctx context.Context, s *Server, host, id string, last *pb.SessionOutput) {
	ctx, cancel := context.WithCancel(context.WithValue(ctx, hostKey{}, host))
	defer cancel()
	call := sessionCall{ctx: ctx, requests: make(chan *pb.SessionRequest, 2)}
	if call.requests <- (&pb.SessionRequest{Id: id}); last != nil {
		call.requests <- &pb.SessionRequest{Output: last}
	}
	_ = s.Session(call)
}

func TestSession_Ends(t *testing.T) {
	lost := func(err error) bool { return errcode.HasReason(err, ReasonSessionLost) }
	is := func(want error) func(error) bool { return func(err error) bool { return errors.Is(err, want) } }
	for name, c := range map[string]struct {
		answerer string
		last     *pb.SessionOutput
		event    func(*Server, *conn, context.CancelFunc)
		want     func(error) bool
	}{
		"exit":       {answerer: "a", last: &pb.SessionOutput{ExitCode: new(int32(0))}, want: is(io.EOF)},
		"failure":    {answerer: "a", last: &pb.SessionOutput{Error: "x", ErrorCode: "not_found"}, want: is(errcode.NotFound)},
		"other host": {answerer: "b", last: &pb.SessionOutput{ExitCode: new(int32(0))}, want: is(ErrNoResponse)},
		"step-down":  {answerer: "a", event: func(s *Server, _ *conn, _ context.CancelFunc) { s.StepDown("test") }, want: lost},
		"disconnect": {answerer: "a", event: func(s *Server, c *conn, _ context.CancelFunc) { s.removeConn(c) }, want: lost},
		"cancel":     {answerer: "a", event: func(_ *Server, _ *conn, cancel context.CancelFunc) { cancel() }, want: is(context.Canceled)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := New(Config{PeerName: func(ctx context.Context) (string, error) { return ctx.Value(hostKey{}).(string), nil }})
				a := s.addConn(fleet.Host{Name: "a"}, nil, 0)
				s.addConn(fleet.Host{Name: "b"}, nil, 0)
				go func() { answerSession(t.Context(), s, c.answerer, (<-a.sendQueue).GetSession().GetId(), c.last) }()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				session, err := s.OpenSession(ctx, "a", &pb.SessionStart{})
				if c.event != nil {
					c.event(s, a, cancel)
				}
				for err == nil {
					_, err = session.Recv()
				}
				if !c.want(err) {
					t.Errorf("the session ended with %v", err)
				}
				if cancel(); !lost(err) && !(<-a.sendQueue).GetSession().GetCancel() {
					t.Error("the host was not told of the end")
				}
			})
		})
	}
}
