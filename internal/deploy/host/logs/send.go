package logs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

const (
	followInterval   = 100 * time.Millisecond
	defaultTailLines = 100
	maxLineLength    = 64 << 10 // longer lines are split
	linesPerSend     = 256
)

// InstanceLog is the log of one instance.
type InstanceLog struct {
	ID, Service, Revision, RevisionUID string
	Token                              string // signed proof that this host may run the instance
	File                               *File
}

// Sender answers the control plane's log requests.
type Sender struct {
	// CurrentLogs returns a new map with the logs of the host's instances, by instance ID.
	CurrentLogs func() map[string]InstanceLog
	Archive     ArchiveDir // logs of removed instances of failed revisions
}

// reader tracks a request's progress through one instance's log.
type reader struct {
	log     InstanceLog
	pos     position
	partial []byte // an unterminated line
}

// Send streams the logs that req selects to the control plane. If req asks to follow them, it keeps
// sending new lines until ctx is done.
func (s Sender) Send(ctx context.Context, client pb.HostControlServiceClient, req *pb.LogRequest) error {
	stream, err := client.SendLog(ctx)
	if err != nil {
		return err
	}
	readers := map[string]*reader{} // keyed by instance ID
	for {
		lines, err := s.unreadLines(req, readers)
		msg := &pb.SendLogRequest{Id: req.GetId()}
		if err != nil {
			msg.Error = err.Error()
		}
		for first := true; first || len(lines) > 0; first = false {
			n := min(len(lines), linesPerSend)
			msg.Lines, lines = lines[:n], lines[n:]
			if n == 0 && msg.Error == "" && req.GetFollow() {
				break
			}
			if serr := stream.Send(msg); serr != nil {
				_, rerr := stream.CloseAndRecv()
				return rerr
			}
		}
		if err != nil || !req.GetFollow() {
			_, rerr := stream.CloseAndRecv()
			return rerr
		}
		if !retry.Sleep(ctx, followInterval) {
			return nil
		}
	}
}

// unreadLines returns the new lines of all logs that req selects, and advances readers, which is
// keyed by instance ID. If readers is empty, it starts from each log's last lines.
func (s Sender) unreadLines(req *pb.LogRequest, readers map[string]*reader) ([]*pb.LogLine, error) {
	first := len(readers) == 0
	var out []*pb.LogLine
	sources, err := s.matchingLogs(req)
	if err != nil {
		return nil, err
	}
	for _, log := range sources {
		r := readers[log.ID]
		if r == nil {
			r = &reader{log: log}
			readers[log.ID] = r
			if first {
				lines, err := r.readTail(req)
				if err != nil {
					return nil, err
				}
				out = append(out, lines...)
			}
		}
		r.log = log // the token may have been renewed
		lines, err := r.readLines(!req.GetFollow())
		if err != nil {
			return nil, err
		}
		out = append(out, lines...)
	}
	return out, nil
}

// matchingLogs returns the current and archived logs that req selects, oldest first.
func (s Sender) matchingLogs(req *pb.LogRequest) ([]InstanceLog, error) {
	all := s.CurrentLogs()
	if len(req.GetRetained()) > 0 {
		retained, err := s.Archive.list()
		if err != nil {
			return nil, fmt.Errorf("cannot list retained logs: %w", err)
		}
		for _, log := range retained {
			if slices.Contains(req.GetRetained(), log.RevisionUID) {
				all[log.ID] = log
			}
		}
	}
	var out []InstanceLog
	for id, log := range all {
		if log.Service == req.GetService() && (req.GetInstance() == "" || req.GetInstance() == id) &&
			(req.GetRevision() == "" || req.GetRevision() == log.Revision) {
			out = append(out, log)
		}
	}
	slices.SortFunc(out, func(a, b InstanceLog) int { return strings.Compare(a.ID, b.ID) })
	return out, nil
}

func (r *reader) readTail(req *pb.LogRequest) ([]*pb.LogLine, error) {
	lines, at, err := r.log.File.tail(cmp.Or(int(req.GetTailLines()), defaultTailLines))
	if err != nil {
		return nil, fmt.Errorf("cannot read the log of instance %s: %w", r.log.ID, err)
	}
	r.pos = at
	var out []*pb.LogLine
	for _, text := range lines {
		out = append(out, r.newLogLine(text))
	}
	return out, nil
}

func (r *reader) newLogLine(text []byte) *pb.LogLine {
	return &pb.LogLine{
		Instance: r.log.ID, Revision: r.log.Revision, Text: bytes.Clone(text),
		AssignmentToken: r.log.Token,
	}
}

// readLines returns the next complete lines. If flush is set, it includes an unterminated line.
func (r *reader) readLines(flush bool) ([]*pb.LogLine, error) {
	var out []*pb.LogLine
	buf := make([]byte, 64<<10)
	for range 16 { // bounded, so that one log cannot starve the others
		n, at, err := r.log.File.read(r.pos, buf)
		if err != nil {
			return nil, fmt.Errorf("cannot read the log of instance %s: %w", r.log.ID, err)
		}
		if n == 0 {
			break
		}
		r.pos = at
		r.partial = append(r.partial, buf[:n]...)
		for {
			end := bytes.IndexByte(r.partial, '\n')
			if end < 0 && len(r.partial) < maxLineLength {
				break
			}
			if end < 0 {
				out, r.partial = append(out, r.newLogLine(r.partial)), nil
				break
			}
			out, r.partial = append(out, r.newLogLine(r.partial[:end])), r.partial[end+1:]
		}
	}
	if flush && len(r.partial) > 0 {
		out, r.partial = append(out, r.newLogLine(r.partial)), nil
	}
	return out, nil
}
