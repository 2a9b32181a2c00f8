package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// startupTime is how long after its start a gateway expects hosts to be reconnecting.
const startupTime = 10 * time.Second

func (g *Gateway) isStarting() bool { return time.Since(g.start) < startupTime }

// RegionTraffic returns the recent requests of each service that can fail over, by region.
func (g *Gateway) RegionTraffic() []routing.RegionTraffic { return g.regions.Traffic() }

// newPeerServer returns the server for requests from the gateways of other regions.
func (g *Gateway) newPeerServer() *http.Server {
	s := g.newHTTPServer()
	s.MaxHeaderBytes *= 2 // the sender adds fields
	s.Protocols.SetUnencryptedHTTP2(false)
	// Requests from behind a partition must not use up an export's limit for long.
	s.HTTP2.SendPingTimeout, s.HTTP2.PingTimeout = crossregion.Timeout, 2*crossregion.Timeout
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return withClientConn(crossregion.ConnContext(ctx, c), c)
	}
	s.Handler = g.regions.Handler(func(w http.ResponseWriter, r *http.Request, guest *crossregion.Guest) crossregion.Refusal {
		c := &crossing{guest: guest}
		g.proxy(w, r, c, target{})
		return c.refusal
	})
	return s
}

// servePeers serves the peer listener, if there is one, until the gateway drains.
func (g *Gateway) servePeers() error {
	l := g.public.listeners[PeerListener]
	if l == nil {
		return nil
	}
	return g.peerServer.Serve(tls.NewListener(g.wrapClientListener(l, string(PeerListener)), g.regions.ServerTLS()))
}

// routeGuest selects the service of a request from a peer. It refuses the request before its body is
// read, so that the sender still has all of it.
func (c *crossing) routeGuest(ix *routeIndex) bool {
	svc := ix.liveService(c.guest.Service)
	if svc == nil || svc.visibility == routing.Hidden {
		c.refusal = crossregion.RefusedNotExposed
		c.x.fail(http.StatusServiceUnavailable, "not-exposed", "gateways do not serve service "+c.guest.Service)
		return false
	}
	c.x.svc = svc
	_, supply := c.x.selectSupply()
	if supply != dispatch.Available {
		c.refuseUnavailable(supply)
	}
	return supply == dispatch.Available
}

func (c *crossing) refuseUnavailable(supply dispatch.Supply) {
	if supply == dispatch.Expected && c.x.g.isStarting() {
		c.refusal = crossregion.RefusedRestarting
	}
	c.x.failRejected(dispatch.NoInstances)
}

// markIfNotExecuted lets the sender try elsewhere after one of this gateway's own server errors.
func (c *crossing) markIfNotExecuted(status int, h http.Header) {
	if c.guest != nil && !c.delivered && status >= http.StatusInternalServerError {
		c.refusal = cmp.Or(c.refusal, crossregion.RefusedNoInstances)
		c.refusal.Mark(h)
	}
}
