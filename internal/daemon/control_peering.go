package daemon

import (
	"context"
	"net"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
)

// wirePeering creates the component that connects this region to its peers.
func (c *controlRole) wirePeering(views *viewwatch.Watch) {
	c.peerDiff = &peering.Reconciler{Region: c.region, Store: c.store, State: &c.federation}
	c.peerDiff.CheckLeading = func(ctx context.Context) error {
		_, err := c.peering.ListPeers(ctx, nil)
		return err
	}
	c.peering = peering.New(peering.Config{
		Store: c.store, SharedStore: c.hasSharedStore(), Region: c.region, Address: advertiseAddr(c.opts.Advertise, c.listenAddr),
		Credential: c.keys, Revoked: c.revoked, State: &c.federation, Views: views,
		HealthyPercent: func(service string) int { return c.discovery.HealthyPercent(service) },
		Exposure:       func() peering.Exposure { return c.deploy.State() },
		Audit:          c.audit, Log: c.p.log.With("component", "peering"),
		Declarations: func(peer string) map[string]string {
			ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond) // views wait meanwhile
			defer cancel()
			d, _ := c.peerDiff.Declarations(ctx, peer) // after an error, the peer keeps its last copy
			return d
		},
	})
}

// splitAPIPort divides the API's connections between the cluster's internal gRPC streams and the operator
// API. If the cluster has a region, it also serves the connections of peers until the replica closes.
func (c *controlRole) splitAPIPort(ctx context.Context, ln net.Listener) (roles, others net.Listener) {
	splitter := listen.Splitter{Match: identity.MayUseInternalGRPC, Log: c.p.log}
	ln, local := c.p.ops.InstrumentListener(ln, "control"), c.keys.ServerTLS(identity.ServerOptions{})
	if c.region == "" {
		return splitter.Split(ln, local)
	}
	server := peering.NewServer(c.peering)
	roles, others, peers := splitter.SplitWithName(ln, local, peering.ServerName, server.TLS)
	serving := startTask(ctx, func(context.Context) error { return serveError("peers", server.Serve(peers)) })
	announcing := startTask(ctx, func(ctx context.Context) error {
		c.peering.Announce(ctx)
		return nil
	})
	c.closers = append(c.closers, announcing.stop, func() error {
		server.Stop()
		return serving.stop()
	})
	return roles, others
}
