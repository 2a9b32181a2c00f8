package gateway

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/textproto"
	"strings"
	"sync"
	"time"
)

// upgradeProtocols returns the Upgrade header to forward. It drops h2c because the gateway does not
// support HTTP/2.
func upgradeProtocols(upgrade []string) string {
	var out []string
	for part := range strings.SplitSeq(strings.Join(upgrade, ","), ",") {
		if p := textproto.TrimString(part); p != "" && !strings.EqualFold(p, "h2c") {
			out = append(out, p)
		}
	}
	return strings.Join(out, ", ")
}

// validUpgrade reports whether a response's Upgrade header is non-empty and lists only requested
// protocols.
func (x *exchange) validUpgrade(upgrade []string) bool {
	named := false
	for part := range strings.SplitSeq(strings.Join(upgrade, ","), ",") {
		p := textproto.TrimString(part)
		if p == "" {
			continue
		}
		if !hasToken(x.upgrade, p) {
			return false
		}
		named = true
	}
	return named
}

// switchProtocols forwards a 101 response and tunnels between the client and the instance. The
// request counts against the instance's concurrency limit until both directions close.
func (a *attempt) switchProtocols(h responseHead) error {
	x, c := a.exchange, a.conn
	if to := h.header["Upgrade"]; !x.validUpgrade(to) {
		return fmt.Errorf("%w: switched to protocol %q, but the client requested %q", errMalformed, strings.Join(to, ", "), x.upgrade)
	}
	hj, ok := x.w.(http.Hijacker)
	if !ok || !x.canceler.clearCloser() {
		return errInstanceGone
	}
	x.stopDisconnectDetection()
	_, rw, err := hj.Hijack()
	if err != nil {
		return fmt.Errorf("cannot hijack client connection: %w", err)
	}
	client, err := x.client.hijack()
	if err != nil {
		return nil // the client disconnected
	}
	defer client.Close()
	if !x.g.tunnels.add(client) {
		return nil
	}
	defer x.g.tunnels.remove(client)
	// Tunnels have no deadlines.
	instance, err := c.tcp.unwrap()
	if err != nil {
		return nil
	}
	x.sentHeader, x.status = true, h.status
	to := http.Header{}
	x.copyHeader(to, h.header)
	a.addGatewayHeaders(to)
	rw.WriteString("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n")
	writeField(rw.Writer, "Upgrade", strings.Join(h.header["Upgrade"], ", "))
	if err := to.Write(rw); err != nil {
		return nil // the client disconnected
	}
	rw.WriteString("\r\n")
	if n := c.br.Buffered(); n > 0 {
		b, _ := c.br.Peek(n)
		rw.Write(b)
	}
	if rw.Flush() != nil {
		return nil
	}
	if n := rw.Reader.Buffered(); n > 0 {
		b, _ := rw.Reader.Peek(n)
		if _, err := c.Write(b); err != nil {
			return nil
		}
	}
	x.g.runTunnel(client, instance, c)
	return nil
}

// runTunnel copies data both ways between client and instance. Once one direction closes, the other
// has halfCloseTimeout to finish. c is the pooled connection that wraps instance.
func (g *Gateway) runTunnel(client, instance *net.TCPConn, c *upstreamConn) {
	c.pool.tunnels.Add(1)
	defer func() {
		c.pool.reads.Add(1) // tunnel reads are not counted, so assume activity
		c.pool.tunnels.Add(-1)
	}()
	done := make(chan struct{}, 2)
	for _, d := range [2]struct{ to, from *net.TCPConn }{{instance, client}, {client, instance}} {
		go func() {
			// An error is treated like EOF.
			_, _ = io.Copy(d.to, d.from)
			_ = d.to.CloseWrite()
			done <- struct{}{}
		}()
	}
	<-done
	select {
	case <-done:
		client.Close()
		c.Close()
	case <-time.After(halfCloseTimeout):
		client.Close()
		c.Close()
		<-done
	}
}

// tunnelSet tracks hijacked client connections, which http.Server does not close at shutdown.
type tunnelSet struct {
	mu      sync.Mutex
	open    map[net.Conn]struct{}
	stopped bool
	empty   chan struct{} // created by shutdown; closed when open is empty
}

// add tracks c. It returns false after shutdown has started.
func (s *tunnelSet) add(c net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return false
	}
	if s.open == nil {
		s.open = map[net.Conn]struct{}{}
	}
	s.open[c] = struct{}{}
	return true
}

func (s *tunnelSet) remove(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c)
	if s.stopped && len(s.open) == 0 {
		close(s.empty)
	}
}

// shutdown waits for the connections to close, and closes those that remain when ctx is done.
func (s *tunnelSet) shutdown(ctx context.Context) {
	s.mu.Lock()
	s.stopped, s.empty = true, make(chan struct{})
	n := len(s.open)
	s.mu.Unlock()
	if n == 0 {
		return
	}
	select {
	case <-s.empty:
	case <-ctx.Done():
		s.mu.Lock()
		for c := range s.open {
			c.Close()
		}
		s.mu.Unlock()
	}
}
