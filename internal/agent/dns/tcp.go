package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	// maxConnections limits TCP clients. A further one replaces the one that has been idle longest, so
	// idle connections cannot lock others out.
	maxConnections = 256
	// tcpTimeout limits the time to receive a query, including idle time, and to send a response.
	tcpTimeout       = 10 * time.Second
	acceptRetryDelay = 100 * time.Millisecond
)

type tcpServer struct {
	responder *responder
	listener  net.Listener

	mu    sync.Mutex
	conns []net.Conn // least recently used first
}

// serve accepts connections until the listener is closed, and serves them until ctx is done.
func (s *tcpServer) serve(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		conn, err := s.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // for example, no file descriptor is free
			retry.Sleep(ctx, acceptRetryDelay)
			continue
		}
		s.add(conn)
		wg.Go(func() {
			defer s.remove(conn)
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			if err := s.serveConn(ctx, conn); errors.Is(err, os.ErrDeadlineExceeded) {
				s.responder.metrics.timedOut.Inc()
			}
		})
	}
}

func (s *tcpServer) add(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.conns) == maxConnections {
		s.responder.metrics.evicted.Inc()
		s.conns[0].Close()
		s.conns = slices.Delete(s.conns, 0, 1)
	}
	s.conns = append(s.conns, conn)
}

func (s *tcpServer) markUsed(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.conns, conn); i >= 0 {
		s.conns = append(slices.Delete(s.conns, i, i+1), conn)
	}
}

func (s *tcpServer) remove(conn net.Conn) {
	conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns = slices.DeleteFunc(s.conns, func(c net.Conn) bool { return c == conn })
}

// serveConn answers a connection's queries in order, until an error or a packet that is not a query.
func (s *tcpServer) serveConn(ctx context.Context, conn net.Conn) error {
	r := s.responder
	for {
		conn.SetReadDeadline(time.Now().Add(tcpTimeout))
		var size uint16
		if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
			return err
		}
		if size > maxPacketSize {
			r.metrics.malformed.Inc()
			return nil
		}
		packet := make([]byte, size)
		if _, err := io.ReadFull(conn, packet); err != nil {
			return err
		}
		q, ok := r.parse(packet, false)
		if !ok {
			return nil
		}
		s.markUsed(conn)
		r.loadAll(ctx, &q)
		response, err := r.respond(&q, nil)
		if err != nil {
			return err
		}
		conn.SetWriteDeadline(time.Now().Add(tcpTimeout))
		buffers := net.Buffers{binary.BigEndian.AppendUint16(nil, uint16(len(response))), response}
		if _, err := buffers.WriteTo(conn); err != nil {
			return err
		}
	}
}
