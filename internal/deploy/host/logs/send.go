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
	followEvery  = 100 * time.Millisecond
	defaultTail  = 100
	longestLine  = 64 << 10 // a longer one is sent in parts
	linesPerSend = 256
)

// Source is the log of one instance.
type Source struct {
	ID, Service, Revision, RevisionUID string
	Token                              string // the assignment token
	File                               *File
}

// Sender answers the control plane's log requests.
type Sender struct {
	// Current returns a new map with the logs of the host's instances, by instance ID.
	Current  func() map[string]Source
	Retained Retained
}

// reader is how far an order has read one instance.
type reader struct {
	in   Source
	at   mark
	rest []byte // a line that has not ended
}

// Send answers one request on a new stream. It follows the logs until ctx is done, if requested.
func (s Sender) Send(ctx context.Context, client pb.HostControlServiceClient, o *pb.LogOrder) error {
	stream, err := client.SendLog(ctx)
	if err != nil {
		return err
	}
	readers := map[string]*reader{} // :: instance → reader
	for {
		lines, err := s.newLines(o, readers)
		msg := &pb.SendLogRequest{Id: o.GetId()}
		if err != nil {
			msg.Error = err.Error()
		}
		for first := true; first || len(lines) > 0; first = false {
			n := min(len(lines), linesPerSend)
			msg.Lines, lines = lines[:n], lines[n:]
			if n == 0 && msg.Error == "" && o.GetFollow() {
				break
			}
			if serr := stream.Send(msg); serr != nil {
				_, rerr := stream.CloseAndRecv()
				return rerr
			}
		}
		if err != nil || !o.GetFollow() {
			_, rerr := stream.CloseAndRecv()
			return rerr
		}
		if !retry.Sleep(ctx, followEvery) {
			return nil
		}
	}
}

// newLines reads what is new of every instance that the order means. An
// instance that comes later is read from its start, others begin at their tail.
func (s Sender) newLines(o *pb.LogOrder, readers map[string]*reader) ([]*pb.LogLine, error) {
	first := len(readers) == 0
	var out []*pb.LogLine
	sources, err := s.logSources(o)
	if err != nil {
		return nil, err
	}
	for _, in := range sources {
		r := readers[in.ID]
		if r == nil {
			r = &reader{in: in}
			readers[in.ID] = r
			if first {
				lines, err := r.begin(o)
				if err != nil {
					return nil, err
				}
				out = append(out, lines...)
			}
		}
		r.in = in // the token may have been renewed
		lines, err := r.more(!o.GetFollow())
		if err != nil {
			return nil, err
		}
		out = append(out, lines...)
	}
	return out, nil
}

// logSources returns the current and retained instances that match the request, oldest first.
func (s Sender) logSources(o *pb.LogOrder) ([]Source, error) {
	all := s.Current()
	if len(o.GetRetained()) > 0 {
		retained, err := s.Retained.list()
		if err != nil {
			return nil, fmt.Errorf("cannot list retained logs: %w", err)
		}
		for _, in := range retained {
			if slices.Contains(o.GetRetained(), in.RevisionUID) {
				all[in.ID] = in
			}
		}
	}
	var out []Source
	for id, in := range all {
		if in.Service == o.GetService() && (o.GetInstance() == "" || o.GetInstance() == id) &&
			(o.GetRevision() == "" || o.GetRevision() == in.Revision) {
			out = append(out, in)
		}
	}
	slices.SortFunc(out, func(a, b Source) int { return strings.Compare(a.ID, b.ID) })
	return out, nil
}

func (r *reader) begin(o *pb.LogOrder) ([]*pb.LogLine, error) {
	n := cmp.Or(int(o.GetTailLines()), defaultTail)
	lines, at, err := r.in.File.tail(n)
	if err != nil {
		return nil, fmt.Errorf("cannot read the output of instance %s: %w", r.in.ID, err)
	}
	r.at = at
	var out []*pb.LogLine
	for _, text := range lines {
		out = append(out, r.line(text))
	}
	return out, nil
}

func (r *reader) line(text []byte) *pb.LogLine {
	return &pb.LogLine{
		Instance: r.in.ID, Revision: r.in.Revision, Text: bytes.Clone(text),
		AssignmentToken: r.in.Token,
	}
}

// more reads whole lines; at the end of what is asked for also one without an end.
func (r *reader) more(last bool) ([]*pb.LogLine, error) {
	var out []*pb.LogLine
	buf := make([]byte, 64<<10)
	for range 16 { // others have their turn too
		n, at, err := r.in.File.read(r.at, buf)
		if err != nil {
			return nil, fmt.Errorf("cannot read the output of instance %s: %w", r.in.ID, err)
		}
		if n == 0 {
			break
		}
		r.at = at
		r.rest = append(r.rest, buf[:n]...)
		for {
			end := bytes.IndexByte(r.rest, '\n')
			if end < 0 && len(r.rest) < longestLine {
				break
			}
			if end < 0 {
				out, r.rest = append(out, r.line(r.rest)), nil
				break
			}
			out, r.rest = append(out, r.line(r.rest[:end])), r.rest[end+1:]
		}
	}
	if last && len(r.rest) > 0 {
		out, r.rest = append(out, r.line(r.rest)), nil
	}
	return out, nil
}
