// Package unixsock sends requests and open sockets between the processes of one machine. It has few imports, because
// an instance's shim uses it.
package unixsock

import (
	"context"
	"net"
)

// Dial connects to the socket at path, which may exceed the kernel's length limit. network is "unix" or "unixpacket".
func Dial(ctx context.Context, network, path string) (*net.UnixConn, error) {
	short, release, err := ShortPath(path)
	if err != nil {
		return nil, err
	}
	defer release()
	conn, err := new(net.Dialer).DialContext(ctx, network, short)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// Listen creates a socket at path, which may exceed the kernel's length limit. Closing the listener leaves the file.
func Listen(network, path string) (*net.UnixListener, error) {
	short, release, err := ShortPath(path)
	if err != nil {
		return nil, err
	}
	defer release()
	l, err := net.ListenUnix(network, &net.UnixAddr{Name: short, Net: network})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false) // the short path is no longer valid by then
	return l, nil
}
