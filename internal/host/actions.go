package host

import (
	"context"
	"io"
	"slices"
	"strings"
	"sync"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// maxChunkBytes limits the data in one message of an action. For a message above 32 KiB, gRPC clears a buffer of 1 MiB.
const maxChunkBytes = 31 << 10

// bulkChunkBytes replaces it for a write that nearly fills that buffer. Fewer messages then cost less.
const bulkChunkBytes = 1000 << 10

// perform runs the action of a SessionStart, and returns its exit code. ctx ends with the session.
func (c *controlClient) perform(ctx context.Context, start *pb.SessionStart, stream *actionStream) (int, error) {
	switch {
	case start.GetExec().GetNewInstance():
		cmd := &driver.Command{Env: start.GetExec().GetEnv(), Streams: commandStreams(ctx, start.GetExec(), stream)}
		return c.supervisor.runOnce(ctx, assignmentFromProto(start.GetNewInstance()), cmd)
	case start.GetExec() != nil:
		return c.supervisor.exec(ctx, start, stream)
	case start.GetVolume().GetAction() == workload.VolumeBackUp:
		return 0, volumeBackup{c.launcher.volumes, stream, map[string]string{}}.run(ctx, start.GetVolume())
	case start.GetVolume() != nil:
		return 0, c.launcher.volumes.perform(ctx, start.GetVolume(), stream, stream.notify)
	case start.GetDeleteLogs() != nil:
		return 0, c.launcher.logs.Erase(start.GetDeleteLogs().GetWorkloads())
	default:
		return 0, errcode.New(errcode.Invalid, "upgrade the host", "host %s does not support this action", c.cfg.Name)
	}
}

// handleSessionStart starts an action in the background, or cancels the one that has the same ID.
func (s *session) handleSessionStart(start *pb.SessionStart) {
	if cancel, ok := s.cancels.Load(start.GetId()); ok {
		cancel.(context.CancelFunc)()
		return
	}
	if start.GetCancel() {
		return
	}
	ctx, cancel := context.WithCancel(s.ctx)
	s.cancels.Store(start.GetId(), cancel)
	s.client.supervisor.workers.Go(func() { // not s.work, because an action's cleanup must not delay a reconnection
		defer s.cancels.Delete(start.GetId())
		defer cancel()
		call, err := pb.NewHostControlServiceClient(s.conn).Session(ctx)
		if err != nil || call.Send(&pb.SessionRequest{Id: start.GetId()}) != nil {
			return // the leader reports it
		}
		stream := &actionStream{call: call}
		if stream.send(lastOutput(s.client.perform(ctx, start, stream))) == nil {
			<-ctx.Done() // canceling the call before the leader does would discard the output in transit
		}
	})
}

func lastOutput(code int, err error) *pb.SessionOutput {
	if err == nil {
		return &pb.SessionOutput{ExitCode: new(int32(code))}
	}
	return &pb.SessionOutput{
		Error: strings.ToValidUTF8(err.Error(), "?"), ErrorCode: string(errcode.CodeOf(err)),
		ErrorHint: errcode.HintOf(err), ErrorReason: errcode.ReasonOf(err),
	}
}

// actionStream is an action's input and output. One goroutine may read, while any number write. Both block while
// the other end does not keep up, and fail once the session has ended.
type actionStream struct {
	call pb.HostControlService_SessionClient

	unread []byte
	ended  bool // the end of the input has arrived

	sendMu sync.Mutex
}

// receive returns the next message. Use either it or Read.
func (s *actionStream) receive() (*pb.SessionInput, error) {
	m, err := s.call.Recv()
	if err != nil { // not wrapped, because io.EOF would pass for the end of the input
		return nil, errcode.New(errcode.Unavailable, "", "the session was interrupted: %v", err)
	}
	return m.GetInput(), nil
}

// Read returns io.EOF only if the sender has marked the end of its data.
func (s *actionStream) Read(p []byte) (int, error) {
	for len(s.unread) == 0 {
		if s.ended {
			return 0, io.EOF
		}
		in, err := s.receive()
		if err != nil {
			return 0, err
		}
		s.unread, s.ended = in.GetData(), in.GetEnd()
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// Write sends standard output.
func (s *actionStream) Write(p []byte) (n int, _ error) {
	size := maxChunkBytes
	if len(p) >= bulkChunkBytes {
		size = bulkChunkBytes
	}
	for chunk := range slices.Chunk(p, size) {
		if err := s.send(&pb.SessionOutput{Data: chunk}); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}

// notify sends a remark for the user. The next read or write reports a failure.
func (s *actionStream) notify(text string) { _ = s.send(&pb.SessionOutput{Notice: text}) }

func (s *actionStream) send(out *pb.SessionOutput) error {
	s.sendMu.Lock()
	defer s.sendMu.Unlock()
	return s.call.Send(&pb.SessionRequest{Output: out})
}
