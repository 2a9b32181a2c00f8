package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// startupTime is how long after its start a gateway expects hosts to be reconnecting.
const startupTime = 10 * time.Second

func (g *Gateway) isStarting() bool { return time.Since(g.start) < startupTime }

// RegionTraffic returns the recent requests of each service that can fail over, by region.
func (g *Gateway) RegionTraffic() []routing.RegionTraffic { return g.regions.Traffic() }

// newPeerServer returns the server for requests from the gateways of other regions.
func (g *Gateway) newPeerServer() *httpserver.Server {
	s := serverConfig(g.log, nil)
	s.MaxHeaderBytes *= 2 // the sender adds fields
	// Requests from behind a partition must not use up an export's limit for long.
	s.HTTP2.SendPingTimeout, s.HTTP2.PingTimeout = crossregion.Timeout, 2*crossregion.Timeout
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return withClientConn(crossregion.ConnContext(ctx, c), c)
	}
	s.Handler = g.regions.Handler(func(w http.ResponseWriter, r *http.Request, guest *crossregion.Guest) crossregion.Refusal {
		c := &crossing{guest: guest}
		if r.Method == http.MethodConnect && g.router.isTCP(guest.Service) {
			c.serveGuestTCP(g, w, r)
		} else {
			g.proxy(w, r, c, selection{})
		}
		return c.refusal
	})
	return httpserver.New(s)
}

// servePeers serves the peer listener, if there is one, until the gateway drains.
func (g *Gateway) servePeers() error {
	l := g.public.listeners[PeerListener]
	if l == nil {
		return nil
	}
	return g.peerServer.Serve(context.Background(), tls.NewListener(g.wrapClientListener(l, string(PeerListener)), g.regions.ServerTLS()))
}

// serveGuestTCP answers [crossregion.Gateway.Connect]. It returns when the connection has ended, so that the
// connection counts toward the export's limit.
func (c *crossing) serveGuestTCP(g *Gateway, w http.ResponseWriter, r *http.Request) {
	c.x = &exchange{g: g, crossing: c}
	if !c.routeGuest(g.router.index) || !g.inflight.TryRLock() {
		c.markIfNotExecuted(http.StatusServiceUnavailable, w.Header())
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	defer g.inflight.RUnlock()
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n") // a failure also ends the tunnel
	open, ended := context.WithCancel(context.Background())
	for c.x.proxyTCP(&tcpTunnel{client: conn}, ended); retry.Sleep(open, time.Second); {
		svc := g.router.index.liveService(c.guest.Service) // the connections of a deleted service may finish
		if !g.regions.Allows(r, c.guest) || svc != nil && !g.router.mayReach(svc, c.guest.Client) {
			c.x.tunnel.reset()
		}
	}
}

// routeGuest selects the service of a request from a peer. It refuses the request before its body is
// read, so that the sender still has all of it.
func (c *crossing) routeGuest(ix *routeIndex) bool {
	svc := ix.liveService(c.guest.Service)
	if svc == nil {
		c.refusal = crossregion.RefusedNotExposed
		c.x.fail(http.StatusServiceUnavailable, "not-exposed", "gateways do not serve service "+c.guest.Service)
		return false
	}
	if !c.x.g.router.mayReach(svc, c.guest.Client) {
		c.refusal = crossregion.RefusedDenied
		c.x.fail(http.StatusServiceUnavailable, "denied", "service "+c.guest.Service+" does not admit this client")
		return false
	}
	c.x.svc = svc
	_, supply := c.x.selectSupply()
	if supply != dispatch.Available {
		c.refuseUnavailable(supply)
	}
	return supply == dispatch.Available && c.x.protectGuest(ix, c.guest.Client)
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
