package relay_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

// baselineServer keeps streams open without any state, to measure the transport's memory.
type baselineServer struct {
	pb.UnimplementedSubscriptionServiceServer
}

func (baselineServer) Subscribe(stream pb.SubscriptionService_SubscribeServer) error {
	if _, err := stream.Recv(); err != nil {
		return err
	}
	welcome := &pb.SubscribeWelcome{Epoch: wire.EpochProto(first)}
	if err := stream.Send(&pb.SubscribeResponse{Message: &pb.SubscribeResponse_Welcome{Welcome: welcome}}); err != nil {
		return err
	}
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
	}
}

func inUse() float64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc + m.StackInuse)
}

// measureMemory returns the bytes used by a server and n clients that each subscribe to ten of 450
// services.
func measureMemory(b *testing.B, n int, register func(*grpc.Server), settled func() bool) float64 {
	b.Helper()
	before := inUse()
	at, stop := serve(b, "", register)
	defer stop()
	conns := connections(b, n/100, at, "caller")
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	open := make([]*stream, n)
	for i := range open {
		name := fmt.Sprint("c", i)
		r := openStreamOn(outgoing(ctx, "caller", name), b, conns[i%len(conns)], name, nil)
		if _, err := r.next(); err != nil {
			b.Fatal(err)
		}
		e := &pb.SubscriptionEdit{}
		for k := range 10 {
			active := newView(first, fmt.Sprintf("s%03d", (i*10+k)%450), 1, 20)
			e.Add = append(e.Add, &pb.Subscription{Service: active.Name, Cached: wire.SnapshotRefProto(active.Version, viewdiff.DigestOf(active).String())})
		}
		r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: e}})
		open[i] = r
	}
	eventually(b, "all have subscribed", settled)
	time.Sleep(100 * time.Millisecond) // let in-flight messages arrive
	took := inUse() - before
	runtime.KeepAlive(open)
	return took
}

// BenchmarkMemory measures a relay's memory per subscriber, excluding the transport.
func BenchmarkMemory(b *testing.B) {
	const n = 2000
	for b.Loop() {
		own := measureMemory(b, n, func(g *grpc.Server) { pb.RegisterSubscriptionServiceServer(g, baselineServer{}) }, func() bool { return true })
		s := viewstream.New(viewstream.Config{Peer: peerFromMetadata, Unlimited: true})
		s.Views.BeginTerm(first)
		for i := range 450 {
			s.Views.Publish(newView(first, fmt.Sprintf("s%03d", i), 1, 20), viewdiff.Adds)
		}
		all := measureMemory(b, n, func(g *grpc.Server) { s.Register(g) }, func() bool { return s.SubscriberCount() == n && len(s.Inspector.ServiceSubscribers("s000")) > 0 })
		b.ReportMetric((all-own)/n, "B/subscriber")
		b.ReportMetric(own/n, "B/transport")
	}
}
