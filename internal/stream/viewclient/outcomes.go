package viewclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// OutcomeSender sends batches of request outcomes to the control plane or a relay. Late outcomes would
// misrepresent an instance's health, so it keeps none while disconnected. It is safe for concurrent use.
type OutcomeSender struct {
	queue             chan *pb.ReportOutcomesRequest
	onDrop            func(rows int, err error)
	connected         atomic.Bool
	reported, dropped atomic.Uint64
}

// NewOutcomeSender returns a sender that queues up to size batches. onDrop is called for each batch that
// is lost, with an error if the stream failed. It must not block.
func NewOutcomeSender(size int, onDrop func(rows int, err error)) *OutcomeSender {
	return &OutcomeSender{queue: make(chan *pb.ReportOutcomesRequest, size), onDrop: onDrop}
}

// Send takes ownership of b and queues it without blocking. It drops b if the queue is full, or if Run is
// not running.
func (s *OutcomeSender) Send(b *pb.ReportOutcomesRequest) {
	if s.connected.Load() {
		select {
		case s.queue <- b:
			return
		default:
		}
	}
	s.drop(b, nil)
}

func (s *OutcomeSender) drop(b *pb.ReportOutcomesRequest, err error) {
	s.dropped.Add(uint64(len(b.GetRows())))
	s.onDrop(len(b.GetRows()), err)
}

// Counts returns the numbers of rows that were sent and dropped.
func (s *OutcomeSender) Counts() (reported, dropped uint64) {
	return s.reported.Load(), s.dropped.Load()
}

// Run sends batches over conn until ctx is done, and numbers those of each stream from 1. Use it as
// [Config.OnConnect]. Calls must not overlap.
func (s *OutcomeSender) Run(ctx context.Context, conn grpc.ClientConnInterface) {
	s.connected.Store(true)
	defer func() {
		for s.connected.Store(false); len(s.queue) > 0; {
			s.drop(<-s.queue, nil)
		}
	}()
	var stream pb.EvidenceService_ReportOutcomesClient
	for sequence := uint64(1); ; sequence++ {
		var b *pb.ReportOutcomesRequest
		select {
		case b = <-s.queue:
		case <-ctx.Done():
			return
		}
		var err error
		if stream == nil {
			stream, err = pb.NewEvidenceServiceClient(conn).ReportOutcomes(ctx)
			sequence = 1
		}
		if err == nil {
			b.Sequence = sequence
			if err = stream.Send(b); errors.Is(err, io.EOF) {
				_, reason := stream.CloseAndRecv() // does not block, because the stream is closed
				err = cmp.Or(reason, err)
			}
		}
		switch {
		case err == nil:
			s.reported.Add(uint64(len(b.GetRows())))
		case ctx.Err() != nil:
			s.drop(b, nil)
		default:
			s.drop(b, fmt.Errorf("cannot report request results to the control plane: %w", err))
			stream = nil
		}
	}
}
