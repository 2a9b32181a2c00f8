package regionsim

import (
	"context"
	"sync"
	"sync/atomic"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

// zone runs the simulated clients of one zone.
type zone struct {
	parent context.Context
	lost   atomic.Bool

	mu      sync.Mutex
	clients []func(context.Context)
	hosts   []*host
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newZone(parent context.Context) *zone {
	z := &zone{parent: parent}
	z.ctx, z.cancel = context.WithCancel(parent)
	return z
}

// add starts a client. h is nil unless the client is a host.
func (z *zone) add(run func(context.Context), h *host) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.clients = append(z.clients, run)
	if h != nil {
		z.hosts = append(z.hosts, h)
	}
	ctx := z.ctx
	z.running.Go(func() { run(ctx) })
}

func (z *zone) disconnect() {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.lost.Store(true)
	for _, h := range z.hosts {
		h.isolate()
	}
	z.cancel()
	z.running.Wait()
}

func (z *zone) reconnect() {
	z.mu.Lock()
	defer z.mu.Unlock()
	if !z.lost.Load() {
		return
	}
	for _, h := range z.hosts {
		h.isolate() // including the instances that restarted meanwhile
	}
	z.lost.Store(false)
	ctx, cancel := context.WithCancel(z.parent)
	z.ctx, z.cancel = ctx, cancel
	for _, run := range z.clients {
		z.running.Go(func() { run(ctx) })
	}
}

// LoseZone partitions one of [Zones] from the rest of the region. Its hosts, probers and subscribers
// disconnect, and other zones' probes and requests to its instances fail.
func (r *Region) LoseZone(name string) {
	r.anyZoneLost.Store(true)
	r.zones[name].disconnect()
}

// RestoreZone ends a partition. The zone's hosts still have their instances, and its subscribers their
// views.
func (r *Region) RestoreZone(name string) {
	r.zones[name].reconnect()
}

func (r *Region) zoneIsLost(name string) bool {
	return r.anyZoneLost.Load() && r.zones[name] != nil && r.zones[name].lost.Load()
}

// EvacuateZone asks the control plane to move all traffic away from a zone, for the rest of the run.
func (r *Region) EvacuateZone(ctx context.Context, cluster *clustertest.Cluster, name string) error {
	r.evacuatedZone.Store(&name)
	for _, h := range r.zones[name].hosts {
		h.isolate()
	}
	_, err := fairleadv1connect.NewFailoverAPIServiceClient(cluster.API()).StartFailover(ctx, &pb.StartFailoverRequest{Zone: name, Reason: "load test"})
	return err
}

func (r *Region) isEvacuated(zone string) bool {
	evacuated := r.evacuatedZone.Load()
	return evacuated != nil && *evacuated == zone
}
