package hostrpc

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"regexp"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	// logTimeout is how long a reachable host may delay the merging of existing lines before it is skipped.
	logTimeout = 15 * time.Second
	// logSearchTimeout replaces it if the host may have to read all of its logs to find the next line.
	logSearchTimeout = 5 * time.Minute
	// logContactInterval is how often a reader that waits for a host checks that it is still reachable.
	logContactInterval = 100 * time.Millisecond
	// logBatchBytes is the approximate size of a batch of merged lines.
	logBatchBytes = 128 << 10
)

// logRequest collects log lines from several hosts for one reader.
type logRequest struct {
	ctx     context.Context // ends with the request
	abort   context.CancelCauseFunc
	id      string
	query   workload.LogQuery
	pattern *regexp.Regexp         // query.Grep, for the hosts that do not apply it
	live    chan workload.LogBatch // lines that are not merged, for query.Follow
	uploads map[string]*logUpload  // by host name; guarded by Server.mu
}

// logUpload is one host's response to a logRequest.
type logUpload struct {
	host     string
	contact  *contact
	timeout  time.Duration
	existing chan logChunk // lines that predate the request
	merged   chan struct{} // closed when existing is no longer read
	ended    chan struct{} // closed when the host can send no more
	end      func()

	current logChunk // used only by nextExisting
}

type logChunk struct {
	lines []workload.LogLine
	last  bool
}

// Logs sends a service's existing log lines from all hosts, in time order. If q.Follow is set, it
// then sends new lines as they arrive, until ctx is done. It calls send from the calling goroutine.
func (s *Server) Logs(ctx context.Context, q workload.LogQuery, send func(workload.LogBatch) error) error {
	return s.readLogs(ctx, q, func(string) bool { return true }, send)
}

// readLogs is like [Server.Logs], for the existing lines of only some hosts.
func (s *Server) readLogs(ctx context.Context, q workload.LogQuery, asks func(host string) bool, send func(workload.LogBatch) error) error {
	pattern, err := workload.CompileLogPattern(q.Grep)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	req := &logRequest{
		ctx: ctx, abort: cancel, id: rand.Text(), query: q, pattern: pattern,
		live: make(chan workload.LogBatch, 16), uploads: map[string]*logUpload{},
	}
	uploads := s.startLogRequest(req, asks)
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.logRequests, req.id)
	}()
	if len(uploads) == 0 && !q.Follow {
		return errcode.New(errcode.Unavailable, "", "cannot read the logs of %q: no host is connected", q.Service)
	}
	err = req.sendExisting(uploads, send)
	for err == nil && q.Follow {
		select {
		case batch := <-req.live:
			err = send(batch)
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	return err
}

// startLogRequest sends req to the connected hosts that asks selects.
func (s *Server) startLogRequest(req *logRequest, asks func(host string) bool) (uploads []*logUpload) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.logRequests[req.id] = req
	for _, a := range s.hosts {
		if a.conn != nil && asks(a.conn.name) {
			uploads = append(uploads, req.askLocked(a.conn, req.query.Tail))
		}
	}
	return uploads
}

// askLocked asks the host on c for logs, starting with tailLines existing lines per instance (-1 for
// none).
func (req *logRequest) askLocked(c *conn, tailLines int) *logUpload {
	q := req.query
	m := &pb.LogRequest{
		Id: req.id, Service: q.Service, Instance: q.Instance, TailLines: int32(tailLines), Follow: q.Follow,
		Revision: q.Revision, Retained: q.RevisionUIDs, WorkloadUid: q.WorkloadUID, Previous: q.Previous, Task: q.Task, Grep: q.Grep,
	}
	if !q.Since.IsZero() {
		m.Since = timestamppb.New(q.Since)
	}
	u := &logUpload{host: c.name, contact: c.contact, existing: make(chan logChunk), merged: make(chan struct{}), ended: make(chan struct{})}
	u.end, u.timeout = sync.OnceFunc(func() { close(u.ended) }), logTimeout
	if q.Grep != "" {
		u.timeout = logSearchTimeout
	}
	req.uploads[c.name] = u
	go req.runUpload(c, u, m)
	return u
}

// runUpload queues m for the host, and then waits to cancel the upload or to report its interruption.
func (req *logRequest) runUpload(c *conn, u *logUpload, m *pb.LogRequest) {
	select {
	case c.sendQueue <- &pb.AttachResponse{Message: &pb.AttachResponse_Log{Log: m}}:
	case <-c.closed:
	case <-req.ctx.Done():
		return
	}
	select {
	case <-c.closed:
		u.end()
	case <-u.ended:
	case <-req.ctx.Done():
		select {
		case c.sendQueue <- &pb.AttachResponse{Message: &pb.AttachResponse_Log{Log: &pb.LogRequest{Id: req.id, Cancel: true}}}:
		default: // the host's next send will fail anyway
		}
		return
	}
	if req.query.Follow && slices.Contains(req.query.Hosts, u.host) {
		req.sendLive(workload.LogBatch{SkippedHosts: []string{u.host}})
	}
}

// sendExisting merges the hosts' existing lines. The last batch names the hosts that were skipped.
func (req *logRequest) sendExisting(uploads []*logUpload, send func(workload.LogBatch) error) error {
	var sources []func() (workload.LogLine, bool)
	for _, u := range uploads {
		sources = append(sources, func() (workload.LogLine, bool) { return u.nextExisting(req.ctx) })
	}
	batch, size := workload.LogBatch{}, 0
	for l := range fleet.MergeSorted(sources, func(a, b workload.LogLine) int { return a.Time.Compare(b.Time) }) {
		if size >= logBatchBytes {
			if err := send(batch); err != nil {
				return err
			}
			batch, size = workload.LogBatch{}, 0
		}
		batch.Lines, size = append(batch.Lines, l), size+len(l.Instance)+len(l.Revision)+len(l.Text)
	}
	if err := context.Cause(req.ctx); err != nil {
		return err
	}
	batch.SkippedHosts = slices.DeleteFunc(slices.Clone(req.query.Hosts), func(host string) bool {
		return slices.ContainsFunc(uploads, func(u *logUpload) bool { return u.host == host && u.current.last })
	})
	return send(batch)
}

// nextExisting returns the host's next existing line. It returns false at their end, or if the host
// stops responding, and must not be called after that.
func (u *logUpload) nextExisting(ctx context.Context) (workload.LogLine, bool) {
	if len(u.current.lines) == 0 && !u.current.last {
		u.current = u.nextChunk(ctx)
	}
	if len(u.current.lines) == 0 {
		close(u.merged)
		return workload.LogLine{}, false
	}
	l := u.current.lines[0]
	u.current.lines = u.current.lines[1:]
	return l, true
}

// nextChunk waits for more existing lines. It returns the zero value if the host does not send them in
// time, or has become unreachable.
func (u *logUpload) nextChunk(ctx context.Context) logChunk {
	for start := time.Now(); time.Since(start) < u.timeout; {
		select {
		case chunk := <-u.existing:
			return chunk
		case <-u.ended:
			return logChunk{}
		case <-ctx.Done():
			return logChunk{}
		case <-time.After(logContactInterval):
		}
		if time.Since(*u.contact.lastSeen.Load()) >= fleet.UnreachableAfter && !u.contact.verifying.Load() {
			break
		}
	}
	return logChunk{}
}

func (req *logRequest) sendLive(batch workload.LogBatch) {
	select {
	case req.live <- batch:
	case <-req.ctx.Done():
	}
}

// SendLog receives one host's response to a log request.
func (s *Server) SendLog(st grpc.ClientStreamingServer[pb.SendLogRequest, pb.SendLogResponse]) error {
	peer, err := s.cfg.PeerName(st.Context())
	if err != nil {
		return errcode.ToGRPC(errcode.New(errcode.Unauthenticated, "", "cannot authenticate the host: %w", err))
	}
	filter := logFilter{server: s, host: peer}
	var req *logRequest
	var upload *logUpload
	for {
		m, err := st.Recv()
		if errors.Is(err, io.EOF) {
			return st.SendAndClose(&pb.SendLogResponse{})
		}
		if err != nil {
			return err
		}
		if req == nil {
			if req, upload = s.findLogRequest(m.GetId(), peer); upload == nil {
				return errcode.ToGRPC(errcode.New(errcode.NotFound, "", "log request not found"))
			}
			defer upload.end()
		}
		filter.apply(req.query.Service, m)
		if err := req.deliver(upload, m); err != nil {
			return errcode.ToGRPC(err)
		}
	}
}

// findLogRequest returns the request with the given ID and the host's upload, which is nil unless the
// request was sent to that host.
func (s *Server) findLogRequest(id, host string) (*logRequest, *logUpload) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if req := s.logRequests[id]; req != nil {
		return req, req.uploads[host]
	}
	return nil, nil
}

// deliver passes a host's message to the reader, and blocks until the reader is ready for it.
func (req *logRequest) deliver(u *logUpload, m *pb.SendLogRequest) error {
	if m.GetError() != "" {
		req.abort(errcode.New(errcode.Unavailable, "", "cannot read logs: %s", m.GetError()))
	}
	chunk := logChunk{last: m.GetCaughtUp()}
	for _, l := range m.GetLines() {
		if !m.GetSearched() && !req.pattern.Match(l.GetText()) {
			continue
		}
		chunk.lines = append(chunk.lines, workload.LogLine{
			Instance: l.GetInstance(), Revision: l.GetRevision(), Text: string(l.GetText()), Time: l.GetTime().AsTime(),
			Task: int(l.GetTask()), Attempt: int(l.GetAttempt()),
		})
	}
	if len(chunk.lines) == 0 && !chunk.last {
		return nil
	}
	select {
	case u.existing <- chunk:
	case <-u.merged:
		req.sendLive(workload.LogBatch{Lines: chunk.lines})
	case <-req.ctx.Done():
		return errcode.New(errcode.NotFound, "", "log request was canceled")
	}
	return nil
}
