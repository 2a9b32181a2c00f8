package localport

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
)

// The requests. A server may be older than its clients, so their meaning must not change.
const (
	requestWorkload = "workload"
	requestConn     = "dial"
)

func socketName(address netip.AddrPort) string {
	return "@fairlead/port/" + netip.AddrPortFrom(address.Addr().Unmap().WithZone(""), address.Port()).String()
}

// Announce describes the server at address until the result is closed. Call it before the server listens.
func Announce(address netip.AddrPort, s Server) (io.Closer, error) {
	l, err := unixsock.Listen("unixpacket", socketName(address))
	if err != nil {
		return nil, err
	}
	go unixsock.Serve(l, s.answer)
	return l, nil
}

func (s Server) answer(ctx context.Context, link *net.UnixConn, request string) (unixsock.Reply, error) {
	if request == requestWorkload {
		return unixsock.Reply{Text: s.Workload}, nil
	}
	// A socket can be connected again, so whoever has one of an instance's can make calls in its name.
	if request != requestConn || s.Dial == nil || !unixsock.IsTrusted(link) {
		return unixsock.Reply{}, errors.ErrUnsupported
	}
	conn, err := s.Dial(ctx)
	return unixsock.Reply{Conn: conn}, err
}

// Workload returns the [Server.Workload] that is announced at address, or [ErrUnannounced].
func Workload(ctx context.Context, address netip.AddrPort) (string, error) {
	link, err := unixsock.Dial(ctx, "unixpacket", socketName(address))
	if errors.Is(err, syscall.ECONNREFUSED) {
		return "", ErrUnannounced
	} else if err != nil {
		return "", err
	}
	reply, err := unixsock.Ask(ctx, link, requestWorkload)
	if reply.Conn != nil {
		reply.Conn.Close()
	}
	return reply.Text, err
}

// Dial returns a connection from the server that is announced at address. After [ErrUnannounced], the caller should
// connect to the address itself.
func Dial(ctx context.Context, address netip.AddrPort) (net.Conn, error) {
	link, err := unixsock.Dial(ctx, "unixpacket", socketName(address))
	if err != nil {
		return nil, ErrUnannounced
	}
	if !unixsock.IsTrusted(link) { // any user can take a free name
		link.Close()
		return nil, ErrUnannounced
	}
	conn, err := unixsock.AskForConn(ctx, link, requestConn)
	if err != nil && !errors.Is(err, syscall.ECONNREFUSED) {
		return nil, ErrUnannounced
	}
	return conn, err
}
