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
	followInterval = 100 * time.Millisecond
	defaultTail    = 100
	maxLineLength  = 64 << 10 // longer lines are split
	linesPerSend   = 256
)

// Source is the log of one instance.
type Source struct {
	ID, Service, Revision, RevisionUID string
	Token                              string // signed proof that this host may run the instance
	File                               *File
}

// Sender answers the control plane's log requests.
type Sender struct {
	// Current returns a new map with the logs of the host's instances, by instance ID.
	Current  func() map[string]Source
	Retained Retained
}

// reader tracks a request's progress through one instance's log.
type reader struct {
	in      Source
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
		lines, err := s.newLines(req, readers)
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

// newLines returns the unread lines of all instances that match the request. The first logs found are
// read from their tail, and logs that appear later from the start.
func (s Sender) newLines(req *pb.LogRequest, readers map[string]*reader) ([]*pb.LogLine, error) {
	first := len(readers) == 0
	var out []*pb.LogLine
	sources, err := s.logSources(req)
	if err != nil {
		return nil, err
	}
	for _, in := range sources {
		r := readers[in.ID]
		if r == nil {
			r = &reader{in: in}
			readers[in.ID] = r
			if first {
				lines, err := r.readTail(req)
				if err != nil {
					return nil, err
				}
				out = append(out, lines...)
			}
		}
		r.in = in // the token may have been renewed
		lines, err := r.readLines(!req.GetFollow())
		if err != nil {
			return nil, err
		}
		out = append(out, lines...)
	}
	return out, nil
}

// logSources returns the matching logs of current instances and of failed past ones, oldest first.
func (s Sender) logSources(req *pb.LogRequest) ([]Source, error) {
	all := s.Current()
	if len(req.GetRetained()) > 0 {
		retained, err := s.Retained.list()
		if err != nil {
			return nil, fmt.Errorf("cannot list retained logs: %w", err)
		}
		for _, in := range retained {
			if slices.Contains(req.GetRetained(), in.RevisionUID) {
				all[in.ID] = in
			}
		}
	}
	var out []Source
	for id, in := range all {
		if in.Service == req.GetService() && (req.GetInstance() == "" || req.GetInstance() == id) &&
			(req.GetRevision() == "" || req.GetRevision() == in.Revision) {
			out = append(out, in)
		}
	}
	slices.SortFunc(out, func(a, b Source) int { return strings.Compare(a.ID, b.ID) })
	return out, nil
}

func (r *reader) readTail(req *pb.LogRequest) ([]*pb.LogLine, error) {
	lines, at, err := r.in.File.tail(cmp.Or(int(req.GetTailLines()), defaultTail))
	if err != nil {
		return nil, fmt.Errorf("cannot read the log of instance %s: %w", r.in.ID, err)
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
		Instance: r.in.ID, Revision: r.in.Revision, Text: bytes.Clone(text),
		AssignmentToken: r.in.Token,
	}
}

// readLines returns the next complete lines. If flush is set, it includes an unterminated line.
func (r *reader) readLines(flush bool) ([]*pb.LogLine, error) {
	var out []*pb.LogLine
	buf := make([]byte, 64<<10)
	for range 16 { // bounded, so that one log cannot starve the others
		n, at, err := r.in.File.read(r.pos, buf)
		if err != nil {
			return nil, fmt.Errorf("cannot read the log of instance %s: %w", r.in.ID, err)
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
