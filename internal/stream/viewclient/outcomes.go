package viewclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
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

// Send takes ownership of b and queues it without blocking. It drops b if the queue is full, or if the
// client is disconnected.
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

// connect makes Send queue batches, until the result is called.
func (s *OutcomeSender) connect() (disconnect func()) {
	s.connected.Store(true)
	return func() {
		for s.connected.Store(false); len(s.queue) > 0; {
			s.drop(<-s.queue, nil)
		}
	}
}

// maxBatchBytes keeps a batch and its acknowledgements below the size at which a server ends the view stream.
const maxBatchBytes = 3 << 20

// sendWith sends b on a view stream. It returns only the stream's errors.
func (s *OutcomeSender) sendWith(b *pb.ReportOutcomesRequest, send func(*pb.SubscribeRequest) error) error {
	encoded, err := proto.Marshal(b)
	if len(encoded) > maxBatchBytes {
		err = fmt.Errorf("a batch has %d bytes, and the limit is %d", len(encoded), maxBatchBytes)
	}
	if err != nil {
		s.drop(b, fmt.Errorf("cannot report request results to the control plane: %w", err))
		return nil
	}
	if err := send(&pb.SubscribeRequest{Outcomes: encoded}); err != nil {
		s.drop(b, nil)
		return err
	}
	s.reported.Add(uint64(len(b.GetRows())))
	return nil
}

// Run sends batches on streams of their own until ctx is done, and numbers those of each stream from 1. A
// [Client] uses it if its server does not take outcomes on the view stream. Calls must not overlap.
func (s *OutcomeSender) Run(ctx context.Context, conn grpc.ClientConnInterface) {
	defer s.connect()()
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
			stream, err = pb.NewEvidenceServiceClient(conn).ReportOutcomes(ctx, reconnect.NoReplay())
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
