package upstream

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
)

// connect opens a TCP connection to the instance. One on this machine hands over a connection from within its own
// network, so that no relay has to copy the traffic.
func (p *Pool) connect(ctx context.Context) (net.Conn, error) {
	if address, err := netip.ParseAddrPort(p.address); err == nil && p.mtls.Load() == nil {
		if conn, err := localport.Dial(ctx, address); !errors.Is(err, localport.ErrUnannounced) {
			return conn, err
		}
	}
	return balance.Dial(ctx, remote.Dialer{}.DialContext, p.address, p.named)
}
