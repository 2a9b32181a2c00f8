package hostrpc

import (
	"context"
	"crypto/rand"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
)

// sessionOpenTimeout is how long a host may take to answer a SessionStart.
const sessionOpenTimeout = 10 * time.Second

// ReasonSessionLost marks the error of a session that was cut off. Its action may have had any part of its effect.
const ReasonSessionLost = "SessionLost"

type sessionStream = grpc.BidiStreamingServer[pb.SessionRequest, pb.SessionResponse]

// Session is a stream to an action on a host. One goroutine may call Send while another calls Recv.
type Session struct {
	ctx      context.Context // ends with the session
	abort    context.CancelCauseFunc
	host     string
	start    *pb.SessionStart
	answers  chan sessionStream // passes the host's call to OpenSession
	stream   sessionStream
	received sessionRequest
	finished bool // Recv has returned the last message
}

// OpenSession asks a host to perform the action in start, whose ID it sets. The session ends, and the host stops
// the action, when ctx is done, Close is called, the host disconnects or this replica stops leading.
func (s *Server) OpenSession(ctx context.Context, host string, start *pb.SessionStart) (*Session, error) {
	c := s.hostConn(host)
	if c == nil {
		return nil, unreachableError(host, ErrNotConnected)
	}
	start.Id = rand.Text()
	session := &Session{host: host, start: start, answers: make(chan sessionStream)}
	session.ctx, session.abort = context.WithCancelCause(ctx)
	timeout := time.AfterFunc(sessionOpenTimeout, func() { session.abort(unreachableError(host, ErrNoResponse)) })
	defer timeout.Stop()
	c.sessions.Store(start.GetId(), session)
	if err := c.enqueue(session.ctx, sessionMessage(start)); err != nil {
		c.sessions.Delete(start.GetId())
		session.Close()
		return nil, err
	}
	go session.awaitEnd(c)
	select {
	case session.stream = <-session.answers:
		return session, nil
	case <-session.ctx.Done():
		return nil, context.Cause(session.ctx)
	}
}

func sessionMessage(start *pb.SessionStart) *pb.AttachResponse {
	return &pb.AttachResponse{Message: &pb.AttachResponse_Session{Session: start}}
}

// awaitEnd ends the session with c, or else tells the host when it has ended. The end of the session's own call
// would not do, because it arrives only after the input that the action may never read.
func (s *Session) awaitEnd(c *conn) {
	select {
	case <-c.closed:
		s.abort(s.lostError())
	case <-s.ctx.Done():
	}
	c.sessions.Delete(s.start.GetId())
	_ = c.enqueue(context.Background(), sessionMessage(&pb.SessionStart{Id: s.start.GetId(), Cancel: true}))
}

func (s *Session) lostError() error {
	return errcode.New(errcode.Unavailable, "", "lost the connection to host %s", s.host).WithReason(ReasonSessionLost)
}

// Send passes input to the action, and blocks while that is not reading. If it fails, Recv returns the cause.
func (s *Session) Send(in *pb.SessionInput) error {
	return s.stream.Send(&pb.SessionResponse{Input: in})
}

// Recv returns the action's next output. The last one has an exit code, and is followed by io.EOF. If the action
// fails, Recv returns its error instead. The output's data is valid only until the next call.
func (s *Session) Recv() (*pb.SessionOutput, error) {
	if s.finished {
		return nil, io.EOF
	}
	if err := s.stream.RecvMsg(&s.received); err != nil {
		s.abort(s.lostError())
		return nil, context.Cause(s.ctx)
	}
	out := s.received.GetOutput()
	if out == nil {
		out = &pb.SessionOutput{}
	}
	if s.finished = out.ExitCode != nil || out.GetError() != ""; out.GetError() != "" {
		return nil, errcode.New(knownCode(out.GetErrorCode()), out.GetErrorHint(), "%s", out.GetError()).WithReason(out.GetErrorReason())
	}
	return out, nil
}

// Close ends the session, and interrupts Send and Recv.
func (s *Session) Close() { s.abort(nil) }

// Session receives a host's answer to a SessionStart, and keeps the call open until the session ends.
func (s *Server) Session(st sessionStream) error {
	host, err := s.cfg.PeerName(st.Context())
	if err != nil {
		return errcode.ToGRPC(errcode.Wrap(errcode.Unauthenticated, "", err))
	}
	m, err := st.Recv()
	if err != nil {
		return err
	}
	if session := s.findSession(host, m.GetId()); session != nil {
		select {
		case session.answers <- st:
			<-session.ctx.Done()
			return nil
		case <-session.ctx.Done():
		case <-st.Context().Done():
		}
	}
	return errcode.ToGRPC(errcode.New(errcode.NotFound, "", "session not found"))
}

// findSession returns nil unless the session was requested from the host's current connection.
func (s *Server) findSession(host, id string) *Session {
	if c := s.hostConn(host); c != nil {
		if session, ok := c.sessions.Load(id); ok {
			return session.(*Session)
		}
	}
	return nil
}

// RunsOneOff reports whether an open session has made the host run an instance of the workload's revision.
func (s *Server) RunsOneOff(host, workload, revisionUID string) bool {
	return s.hasOneOff(host, func(a *pb.AssignCommand) bool { return a.GetService() == workload && a.GetRevisionUid() == revisionUID })
}

// OneOffWithVolume returns the workload of a one-off instance on the host that mounts the volume, or "".
func (s *Server) OneOffWithVolume(host, volume string) (workload string) {
	s.hasOneOff(host, func(a *pb.AssignCommand) bool {
		if slices.Contains(templatepb.TemplateFromProto(a.GetTemplate()).VolumeNames(), volume) {
			workload = a.GetService()
		}
		return workload != ""
	})
	return workload
}

func (s *Server) hasOneOff(host string, match func(*pb.AssignCommand) bool) bool {
	if c := s.hostConn(host); c != nil {
		for _, session := range c.sessions.Range {
			if a := session.(*Session).start.GetNewInstance(); a != nil && match(a) {
				return true
			}
		}
	}
	return false
}
