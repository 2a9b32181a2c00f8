package viewclient_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

// outcomeConn is a connection and its stream. Each send records the batch's number, and waits for a result.
type outcomeConn struct {
	grpc.ClientConnInterface
	grpc.ClientStream
	ctx       context.Context
	results   chan error
	sequences []uint64
}

func (c *outcomeConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return c, nil
}

func (c *outcomeConn) SendMsg(m any) error {
	select {
	case err := <-c.results:
		c.sequences = append(c.sequences, m.(*pb.ReportOutcomesRequest).GetSequence())
		return err
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

func TestOutcomeSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, disconnect := context.WithCancel(t.Context())
		defer disconnect()
		conn, failures := &outcomeConn{ctx: ctx, results: make(chan error)}, 0
		s := viewclient.NewOutcomeSender(1, func(_ int, err error) {
			if err != nil {
				failures++
			}
		})
		send := func() { s.Send(&pb.ReportOutcomesRequest{Rows: make([]*pb.InstanceOutcomes, 10)}); synctest.Wait() }
		for _, step := range []struct {
			name string
			run  func()
			want string // reported rows, dropped rows, failed streams, batch numbers
		}{
			{"disconnected", send, "0 10 0 []"},
			{"connected", func() { go s.Run(ctx, conn) }, "0 10 0 []"},
			{"full queue", func() { send(); send(); send() }, "0 20 0 []"},
			{"sent", func() { conn.results <- nil; conn.results <- nil }, "20 20 0 [1 2]"},
			{"failed stream", func() { send(); conn.results <- errors.New("reset") }, "20 30 1 [1 2 3]"},
			{"new stream", func() { send(); conn.results <- nil }, "30 30 1 [1 2 3 1]"},
			{"disconnected with a backlog", func() { send(); send(); disconnect() }, "30 50 1 [1 2 3 1]"},
			{"disconnected again", send, "30 60 1 [1 2 3 1]"},
		} {
			step.run()
			synctest.Wait()
			reported, dropped := s.Counts()
			if got := fmt.Sprint(reported, dropped, failures, conn.sequences); got != step.want {
				t.Fatalf("%s: got %s, want %s", step.name, got, step.want)
			}
		}
	})
}
