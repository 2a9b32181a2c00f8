package instancenet

import (
	"io"
	"net"
	"net/netip"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
)

// Expose relays the connections to address, which a host has newly got, to an instance's former address on the machine.
// It ends when the result is closed.
func Expose(workload string, address, former netip.AddrPort) (io.Closer, error) {
	relay := func(client *net.TCPConn) {
		server, err := net.DialTimeout("tcp", former.String(), dialTimeout)
		if err != nil {
			splice.Reset(client)
			return
		}
		splice.Start(client, server, func() {})
	}
	p, err := openPort(address, localport.Server{Workload: workload}, func(client *net.TCPConn) { go relay(client) })
	if err != nil {
		return nil, err
	}
	return p, nil
}
