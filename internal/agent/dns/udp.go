package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"github.com/miekg/dns"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sync/errgroup"
)

// maxWaitingQueries limits the UDP queries that wait for a view. Further ones get SERVFAIL.
const maxWaitingQueries = 512

type udpServer struct {
	responder *responder
	conn      *net.UDPConn
	wildcard  bool           // each reply needs the source address to which the query was sent
	waiting   errgroup.Group // the queries that wait for a view
}

// udpClient is where to send a reply. session is set on a wildcard address, and addr otherwise.
type udpClient struct {
	addr    netip.AddrPort
	session *dns.SessionUDP
}

func newUDPServer(r *responder, conn *net.UDPConn, wildcard bool) *udpServer {
	if wildcard { // one of these fails if the socket has only one address family
		_ = ipv4.NewPacketConn(conn).SetControlMessage(ipv4.FlagDst, true)
		_ = ipv6.NewPacketConn(conn).SetControlMessage(ipv6.FlagDst, true)
	}
	s := &udpServer{responder: r, conn: conn, wildcard: wildcard}
	s.waiting.SetLimit(maxWaitingQueries)
	return s
}

// serve answers queries until the socket is closed. Only a query that must wait gets its own goroutine.
func (s *udpServer) serve(ctx context.Context) {
	in, out := make([]byte, maxPacketSize), make([]byte, maxPacketSize)
	for {
		n, client, err := s.read(in)
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			continue
		}
		q, ok := s.responder.parse(in[:n], true)
		if ok && !(s.responder.mustLoad(&q) && s.replyLater(ctx, q, client)) {
			s.reply(&q, client, out)
		}
	}
}

// replyLater replies once the service has loaded. It returns false if too many queries are waiting.
func (s *udpServer) replyLater(ctx context.Context, q query, client udpClient) bool {
	return s.waiting.TryGo(func() error {
		s.responder.loadAll(ctx, &q)
		s.reply(&q, client, nil)
		return nil
	})
}

func (s *udpServer) read(buf []byte) (n int, client udpClient, err error) {
	if s.wildcard {
		n, client.session, err = dns.ReadFromSessionUDP(s.conn, buf)
	} else {
		n, client.addr, err = s.conn.ReadFromUDPAddrPort(buf)
	}
	return n, client, err
}

func (s *udpServer) reply(q *query, client udpClient, buf []byte) {
	response, err := s.responder.respond(q, buf)
	switch {
	case err != nil:
	case s.wildcard:
		_, err = dns.WriteToSessionUDP(s.conn, response, client.session)
	default:
		_, err = s.conn.WriteToUDPAddrPort(response, client.addr)
	}
	if err != nil {
		s.responder.log.Debug("cannot send a DNS response", "error", err)
	}
}
