package hostrpc

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// logRequest collects log lines from several hosts for one reader.
type logRequest struct {
	ctx      context.Context // the reader's context
	id       string
	query    service.LogQuery
	lines    chan []service.LogLine
	firstErr chan error // capacity 1

	mu       sync.Mutex
	conns    map[string]*conn // hosts that have not finished, keyed by name
	done     chan struct{}    // closed when all hosts have finished, unless query.Follow is set
	doneOnce sync.Once
}

// Logs streams a service's logs from all connected hosts until none remain or, if q.Follow is set,
// until ctx is done. It calls send from one goroutine and preserves each instance's line order.
func (s *Server) Logs(ctx context.Context, q service.LogQuery, send func([]service.LogLine) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &logRequest{
		ctx: ctx, id: rand.Text(), query: q, lines: make(chan []service.LogLine, 16),
		firstErr: make(chan error, 1), conns: map[string]*conn{}, done: make(chan struct{}),
	}
	sent := s.startLogRequest(req)
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.logRequests, req.id)
	}()
	if !sent && !q.Follow {
		return errcode.New(errcode.Unavailable, "", "cannot read the logs of %q: no host is connected", q.Service)
	}
	for {
		select {
		case l := <-req.lines:
			if err := send(l); err != nil {
				return err
			}
		case err := <-req.firstErr:
			return err
		case <-req.done:
			return req.sendBufferedLines(send)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (req *logRequest) sendBufferedLines(send func([]service.LogLine) error) error {
	for len(req.lines) > 0 {
		if err := send(<-req.lines); err != nil {
			return err
		}
	}
	return nil
}

// startLogRequest sends req to all connected hosts and reports whether there were any. It holds
// req.mu throughout, so that a fast host cannot complete the request early.
func (s *Server) startLogRequest(req *logRequest) (sent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	req.mu.Lock()
	defer req.mu.Unlock()
	s.logRequests[req.id] = req
	for _, a := range s.hosts {
		if a.conn != nil {
			req.sendLocked(a.conn, req.query.Tail)
		}
	}
	return len(req.conns) > 0
}

// sendLocked asks the host on c for logs, starting with tailLines existing lines per instance (-1 for
// none). It skips the host if the connection's send queue is full.
func (req *logRequest) sendLocked(c *conn, tailLines int) {
	m := &pb.LogRequest{
		Id: req.id, Service: req.query.Service, Instance: req.query.Instance, TailLines: int32(tailLines), Follow: req.query.Follow,
		Revision: req.query.Revision, Retained: req.query.SavedLogRevisionUIDs,
	}
	select {
	case c.sendQueue <- &pb.AttachResponse{Message: &pb.AttachResponse_Log{Log: m}}:
	default:
		return
	}
	req.conns[c.name] = c
	context.AfterFunc(req.ctx, func() { req.cancel(c) })
	go func() {
		select {
		case <-c.closed:
			req.hostDone(c)
		case <-req.ctx.Done():
		}
	}()
}

// addHost asks a host that connected during `logs --follow` to stream its new log lines too.
func (req *logRequest) addHost(c *conn) {
	if req.query.Follow {
		req.mu.Lock()
		defer req.mu.Unlock()
		req.sendLocked(c, -1)
	}
}

// cancel asks the host on c to stop sending logs.
func (req *logRequest) cancel(c *conn) {
	select {
	case c.sendQueue <- &pb.AttachResponse{Message: &pb.AttachResponse_Log{Log: &pb.LogRequest{Id: req.id, Cancel: true}}}:
	case <-c.closed:
	default: // the host's next send will fail anyway
	}
}

// hostDone records that a host has sent all its lines or disconnected.
func (req *logRequest) hostDone(c *conn) {
	req.mu.Lock()
	defer req.mu.Unlock()
	if req.conns[c.name] != c {
		return
	}
	delete(req.conns, c.name)
	if len(req.conns) == 0 && !req.query.Follow {
		req.doneOnce.Do(func() { close(req.done) })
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
	var c *conn
	for {
		m, err := st.Recv()
		if errors.Is(err, io.EOF) {
			return st.SendAndClose(&pb.SendLogResponse{})
		}
		if err != nil {
			return err
		}
		if req == nil {
			if req, c = s.findLogRequest(m.GetId(), peer); req == nil {
				return errcode.ToGRPC(errcode.New(errcode.NotFound, "", "log request not found"))
			}
			defer req.hostDone(c)
		}
		filter.apply(req.query.Service, m)
		if err := req.deliver(m); err != nil {
			return errcode.ToGRPC(err)
		}
	}
}

// findLogRequest returns the request with the given ID if it was sent to host, or nil.
func (s *Server) findLogRequest(id, host string) (*logRequest, *conn) {
	s.mu.Lock()
	req := s.logRequests[id]
	s.mu.Unlock()
	if req == nil {
		return nil, nil
	}
	req.mu.Lock()
	defer req.mu.Unlock()
	if c := req.conns[host]; c != nil {
		return req, c
	}
	return nil, nil
}

func (req *logRequest) abort(err error) {
	select {
	case req.firstErr <- err:
	default: // only the first error is reported
	}
}

// deliver passes lines to the reader. It blocks while the reader's buffer is full.
func (req *logRequest) deliver(m *pb.SendLogRequest) error {
	if m.GetError() != "" {
		req.abort(errcode.New(errcode.Unavailable, "", "cannot read logs: %s", m.GetError()))
	}
	lines := make([]service.LogLine, 0, len(m.GetLines()))
	for _, l := range m.GetLines() {
		lines = append(lines, service.LogLine{Instance: l.GetInstance(), Revision: l.GetRevision(), Text: string(l.GetText())})
	}
	if len(lines) == 0 {
		return nil
	}
	select {
	case req.lines <- lines:
		return nil
	case <-req.ctx.Done():
		return errcode.New(errcode.NotFound, "", "log request was canceled")
	}
}
