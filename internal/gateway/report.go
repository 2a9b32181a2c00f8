package gateway

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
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
	// Disconnected reports whether the control plane has been unreachable long enough for
	// views to be stale. The gateway then ejects failing instances by itself.
	Disconnected func() bool
}

// Report sends request outcomes to the control plane every second until ctx is done. It never blocks
// requests: outcomes that cannot be sent are dropped and counted.
func (g *Gateway) Report(ctx context.Context, cfg ReportConfig) error {
	batches := make(chan *pb.ReportOutcomesRequest, maxPendingBatches)
	var sender sync.WaitGroup
	defer sender.Wait()
	sender.Go(func() {
		SendReports(ctx, cfg, batches, func(b *pb.ReportOutcomesRequest, err error) {
			g.metrics.droppedOutcomes.Add(float64(len(b.GetRows())))
			g.log.Debug("cannot send request results to the control plane; dropping the batch", "error", err)
		})
	})
	tick := time.Tick(reportInterval)
	flushed := time.Since(g.start)
	for number := uint64(1); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		}
		rows, ejections := g.router.flushOutcomes(cfg.Disconnected(), time.Since(g.start))
		for _, a := range ejections {
			g.metrics.ejections.Inc()
			g.log.Warn("ejected a failing instance locally while the control plane is unreachable",
				"instance", a.Instance, "rule", a.Route, "duration", a.Duration)
		}
		now := time.Since(g.start)
		loads := g.router.flushLoads(flushed, now)
		flushed = now
		unsent := g.unserved.flush()
		summaries := requests.Condense(g.flushRequests())
		// An idle gateway reports too, because the autoscaler treats silence as unknown demand. Each batch
		// repeats the loads, since it replaces those of the previous one.
		for first := true; first || len(rows) > 0; first = false {
			batch := rows[:min(len(rows), maxInstancesPerBatch)]
			rows = rows[len(batch):]
			select {
			case batches <- &pb.ReportOutcomesRequest{Sequence: number, Rows: batch, Loads: loads, Unsent: unsent, Zone: g.cfg.Zone, Requests: summaries}:
			default:
				g.metrics.droppedOutcomes.Add(float64(len(batch)))
			}
			number, summaries, unsent = number+1, nil, nil
		}
	}
}

// maxReportPause is how long an unused stream of outcomes stays open.
const maxReportPause = time.Minute

// SendReports sends batches of request outcomes to cfg.Server until batches is closed or ctx is done. It
// passes those that fail to drop.
func SendReports(ctx context.Context, cfg ReportConfig, batches <-chan *pb.ReportOutcomesRequest, drop func(*pb.ReportOutcomesRequest, error)) {
	var s reportStream
	defer s.close()
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(maxReportPause):
			s.close()
		case b, ok := <-batches:
			if !ok {
				if s.conn != nil {
					_, _ = s.stream.CloseAndRecv() // waits for the last batch to arrive
				}
				return
			}
			if err := s.send(ctx, cfg, b); err != nil {
				drop(b, err)
				s.close()
			}
		}
	}
}

// reportStream is a gRPC stream that sends request outcomes to one control-plane server.
type reportStream struct {
	address string
	conn    *grpc.ClientConn // nil while the stream is closed
	stream  pb.EvidenceService_ReportOutcomesClient
}

// send sends b to the current server, on a new stream if necessary. After an error, call close.
func (s *reportStream) send(ctx context.Context, cfg ReportConfig, b *pb.ReportOutcomesRequest) (err error) {
	if address := cfg.Server(); s.conn == nil || address != s.address {
		s.close()
		if s.address = address; address == "" {
			return errors.New("not connected")
		}
		if s.conn, err = grpc.NewClient(reconnect.DialTarget(address), cfg.Dial...); err != nil {
			return err
		}
		if s.stream, err = pb.NewEvidenceServiceClient(s.conn).ReportOutcomes(ctx, reconnect.NoReplay()); err != nil {
			return err
		}
	}
	return s.stream.Send(b)
}

func (s *reportStream) close() {
	if s.conn != nil {
		_ = s.conn.Close() // also ends the stream; fails only if already closed
		s.conn = nil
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
