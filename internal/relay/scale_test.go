package relay_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// fastClock returns a clock that is faster than real time by the given factor.
func fastClock(times int) func() time.Time {
	startTime := time.Now()
	return func() time.Time { return startTime.Add(time.Duration(times) * time.Since(startTime)) }
}

func cpu() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// connections opens n connections for streams to share.
func connections(t testing.TB, n int, at, role string) []*grpc.ClientConn {
	t.Helper()
	var out []*grpc.ClientConn
	for range n {
		conn, err := grpc.NewClient(at, dial(role, "x")[:1]...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		out = append(out, conn)
	}
	return out
}

func TestReconnect_2000SubscribersOverTCP(t *testing.T) {
	const n, times = 2000, 100
	clock := fastClock(times)
	s := viewstream.New(viewstream.Config{Peer: peerFromMetadata, Clock: clock, MinRateLimit: 50})
	s.Views.BeginTerm(first)
	active := newView(first, "a", 1, 20)
	s.Views.Publish(active, viewdiff.Adds)
	s.Admission.Restore(n, nil)
	at, _ := serve(t, "", func(g *grpc.Server) { s.Register(g) })
	conns := connections(t, n/100, at, "caller")
	limit := s.Admission.Params().Share
	if limit != n/20 {
		t.Fatalf("admission limit = %d, want 5%% of the population", limit)
	}
	startTime, cpuStart := clock(), cpu()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var reconnected, rejected, noTime atomic.Int32
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() {
			name := fmt.Sprint("c", i)
			ctx := outgoing(ctx, "caller", name)
			for ctx.Err() == nil {
				r := openStreamOn(ctx, t, conns[i%len(conns)], name, nil)
				m, err := r.next()
				if err == nil && m.GetWelcome() != nil {
					reconnected.Add(1)
					r.addCached(active)
					return
				}
				rejected.Add(1)
				if status.Code(err) != codes.ResourceExhausted || retryDelay(err) <= 0 {
					noTime.Add(1)
				}
				time.Sleep(retryDelay(err) / times)
			}
		})
	}
	all.Wait()
	took := clock().Sub(startTime)
	t.Logf("%d reconnected in %s of simulated time with %d rejections, using %s of CPU", reconnected.Load(), took.Round(time.Second), rejected.Load(), (cpu() - cpuStart).Round(time.Millisecond))
	if reconnected.Load() != n || noTime.Load() > 0 {
		t.Fatalf("%d reconnected; %d rejections had no retry delay", reconnected.Load(), noTime.Load())
	}
	if minimum := admission.Window * (n/time.Duration(limit) - 1); took < minimum {
		t.Errorf("reconnecting took %s, want at least %s", took, minimum)
	}
	if in, _ := s.Admission.StreamCounts(); in[0]+in[1] != n {
		t.Errorf("%d admissions, want one per client", in[0]+in[1])
	}
	if rejected.Load() > 6*n {
		t.Errorf("%d rejections, want at most 6 per client", rejected.Load())
	}
}

func retryDelay(err error) time.Duration {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.RetryInfo); ok {
			return info.GetRetryDelay().AsDuration()
		}
	}
	return 0
}

// byteCounter counts received bytes, including framing.
type byteCounter struct{ in atomic.Int64 }

func (w *byteCounter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (w *byteCounter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (w *byteCounter) HandleConn(context.Context, stats.ConnStats)                       {}
func (w *byteCounter) HandleRPC(_ context.Context, s stats.RPCStats) {
	if p, ok := s.(*stats.InPayload); ok {
		w.in.Add(int64(p.WireLength))
	}
}

func TestRelay_LeaderChangeCostsUnder100Bytes(t *testing.T) {
	old := view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 41, Nonce: "4f2c9a7be1d03586"}
	leader := old
	leader.Number, leader.Nonce = 42, "90ab12cd34ef5678"
	c := startControlPlane(t, "", old)
	c.Views.Publish(newView(old, "payments", 8123, 300), viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	w := &byteCounter{}
	conn, err := grpc.NewClient(r.address, append(dial("caller", "x"), grpc.WithStatsHandler(w))...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var x *stream
	for x == nil { // the relay may not have reached the control plane yet
		if x = openStreamOn(ctx, t, conn, "x", nil); true {
			if m, err := x.next(); err != nil || m.GetWelcome() == nil {
				x = nil
			}
		}
	}
	x.add("payments")
	got := x.change()
	active, err := viewdiff.Apply(nil, got)
	if err != nil {
		t.Fatal(err)
	}
	before := w.in.Load()
	c.Views.BeginTerm(leader)
	c.Views.Publish(newView(leader, "payments", 7, 300), viewdiff.Adds)
	next := x.change()
	bytes := w.in.Load() - before
	if next.To.Epoch != leader.Number || next.Full() || len(next.Put)+len(next.Removed) > 0 {
		t.Errorf("change = %+v, want only a new version", next)
	}
	if after, err := viewdiff.Apply(active, next); err != nil || viewdiff.DigestOf(after) != viewdiff.DigestOf(active) {
		t.Errorf("the change does not reproduce the view: %v", err)
	}
	t.Logf("%d bytes", bytes)
	if bytes > 100 {
		t.Errorf("received %d bytes, want at most 100", bytes)
	}
}

func heapInUse() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse
}

func outgoing(ctx context.Context, role, name string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "role", role, "name", name)
}
