package gateway

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const (
	reportInterval = time.Second
	// maxPendingBatches limits the unsent batches of request outcomes. Further ones are dropped.
	maxPendingBatches    = 3
	maxInstancesPerBatch = 20_000
)

// ReportConfig configures [Gateway.Report].
type ReportConfig struct {
	// Server returns the address of the current control-plane server, or "" if there is none.
	Server func() string
	// Dial contains the dial options, including credentials.
	Dial []grpc.DialOption
	// Disconnected, if set, reports whether the control plane has been unreachable long enough for
	// views to be stale. The gateway then ejects failing instances by itself.
	Disconnected func() bool
	// Zone is the gateway's zone, if known.
	Zone string
}

// Report sends request outcomes to the control plane every second until ctx is done. It never blocks
// requests: outcomes that cannot be sent are dropped and counted.
func (g *Gateway) Report(ctx context.Context, cfg ReportConfig) error {
	batches := make(chan *pb.ReportOutcomesRequest, maxPendingBatches)
	var sender sync.WaitGroup
	defer sender.Wait()
	sender.Go(func() { g.sendReports(ctx, cfg, batches) })
	tick := time.NewTicker(reportInterval)
	defer tick.Stop()
	flushed := time.Since(g.start)
	for number := uint64(1); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		rows, ejections := g.router.flushOutcomes(cfg.Disconnected != nil && cfg.Disconnected(), time.Since(g.start))
		for _, a := range ejections {
			g.metrics.ejections.Inc()
			g.log.Warn("ejected a failing instance locally while the control plane is unreachable", "instance", a.Instance, "duration", a.Duration)
		}
		now := time.Since(g.start)
		loads := g.router.flushLoads(flushed, now)
		flushed = now
		// An idle gateway reports too, because the autoscaler treats silence as unknown demand. Each batch
		// repeats the loads, since it replaces those of the previous one.
		for first := true; first || len(rows) > 0; first = false {
			batch := rows[:min(len(rows), maxInstancesPerBatch)]
			rows = rows[len(batch):]
			select {
			case batches <- &pb.ReportOutcomesRequest{Sequence: number, Rows: batch, Loads: loads, Zone: cfg.Zone}:
			default:
				g.metrics.droppedOutcomes.Add(float64(len(batch)))
			}
			number++
		}
	}
}

// sendReports sends batches of request outcomes to the control plane, dropping any that fail.
func (g *Gateway) sendReports(ctx context.Context, cfg ReportConfig, batches <-chan *pb.ReportOutcomesRequest) {
	var s *reportStream
	defer func() { s.close() }()
	for {
		var b *pb.ReportOutcomesRequest
		select {
		case <-ctx.Done():
			return
		case b = <-batches:
		}
		address := cfg.Server()
		if s != nil && s.address != address {
			s.close()
			s = nil
		}
		var err error
		if s == nil && address != "" {
			s, err = openReportStream(ctx, address, cfg.Dial)
		}
		if s != nil {
			err = s.stream.Send(b)
		}
		if s == nil || err != nil {
			g.metrics.droppedOutcomes.Add(float64(len(b.GetRows())))
			g.log.Debug("cannot send request results to the control plane; dropping the batch", "server", address, "error", err)
			s.close()
			s = nil
		}
	}
}

// reportStream is a gRPC stream that sends request outcomes to one control-plane server.
type reportStream struct {
	address string
	conn    *grpc.ClientConn
	stream  pb.EvidenceService_ReportOutcomesClient
	cancel  context.CancelFunc
}

func openReportStream(ctx context.Context, address string, dial []grpc.DialOption) (*reportStream, error) {
	conn, err := grpc.NewClient(reconnect.DialTarget(address), dial...)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to the control plane at %s: %w", address, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	s := &reportStream{address: address, conn: conn, cancel: cancel}
	if s.stream, err = pb.NewEvidenceServiceClient(conn).ReportOutcomes(ctx); err != nil {
		s.close()
		return nil, fmt.Errorf("cannot open an outcome stream to %s: %w", address, err)
	}
	return s, nil
}

func (s *reportStream) close() {
	if s != nil {
		s.cancel()
		_ = s.conn.Close() // fails only if already closed
	}
}

// Saturation returns the services that are at a limit in any request group.
func (g *Gateway) Saturation() map[string]routing.Saturation {
	out, uptime := map[string]routing.Saturation{}, time.Since(g.start)
	for _, gq := range g.router.allQueues() {
		s := out[gq.key.Service]
		gq.mu.Lock()
		s.Requests = s.Requests || gq.q.RequestsSaturated(uptime)
		s.Upgrades = s.Upgrades || gq.q.UpgradesSaturated(g.cfg.MaxUpgrades)
		gq.mu.Unlock()
		if s.Requests || s.Upgrades {
			out[gq.key.Service] = s
		}
	}
	return out
}
