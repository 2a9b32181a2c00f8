package logs

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Send answers a log request of the control plane. If req asks to follow the logs, it continues until ctx is done.
func (s *Store) Send(ctx context.Context, client pb.HostControlServiceClient, req *pb.LogRequest) error {
	stream, err := client.SendLog(ctx)
	if err != nil {
		return err
	}
	var previous *Log
	send := func(lines []Line, caughtUp bool) error {
		m := &pb.SendLogRequest{Id: req.GetId(), CaughtUp: caughtUp, Searched: true}
		for _, l := range lines {
			out := &pb.LogLine{
				Instance: l.ID, Revision: l.Revision, Time: timestamppb.New(l.Time), Text: l.Text,
				Task: int32(l.Task), Attempt: int32(l.Attempt),
			}
			if l.Log != previous {
				previous, out.AssignmentToken = l.Log, l.token()
			}
			m.Lines = append(m.Lines, out)
		}
		return stream.Send(m)
	}
	if err = send(nil, false); err == nil { // a search can be silent for longer than a call may take to begin
		err = s.Read(ctx, queryFromProto(req), send)
	}
	if err != nil {
		_ = stream.Send(&pb.SendLogRequest{Id: req.GetId(), Error: err.Error()}) // a failure is returned below
	}
	_, err = stream.CloseAndRecv()
	return err
}

// token returns the latest proof that this host was assigned the instance.
func (l *Log) token() string {
	state, source := l.status()
	if source != nil {
		return source.Token()
	}
	return state.Token
}

func queryFromProto(req *pb.LogRequest) workload.LogQuery {
	q := workload.LogQuery{
		Service: req.GetService(), Instance: req.GetInstance(), Revision: req.GetRevision(), Task: req.Task,
		RevisionUIDs: req.GetRetained(), WorkloadUID: req.GetWorkloadUid(),
		Tail: int(req.GetTailLines()), Follow: req.GetFollow(), Previous: req.GetPrevious(), Grep: req.GetGrep(),
	}
	if req.GetSince() != nil {
		q.Since = req.GetSince().AsTime()
	}
	return q
}
