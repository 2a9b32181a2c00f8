package controller

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	hostsource "github.com/fairlead-platform/fairlead/internal/discovery/source/host"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// BenchmarkDiscoveryTick measures the process's CPU time per discovery tick, in real time. Use
// -benchtime 120x, which covers the periodic tasks and at least one garbage collection.
// bench/RESULTS.md lists what is included. The benchmark is in this package so that discovery can
// use the real store cache without the deployment controller running.
func BenchmarkDiscoveryTick(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // as in the daemon
	for _, instances := range []int{6000, 60_000} {
		b.Run(fmt.Sprintf("instances=%d", instances), func(b *testing.B) {
			st, err := sqlite.Open(sqlite.Options{Path: filepath.Join(b.TempDir(), "store.db")})
			if err != nil {
				b.Fatal(err)
			}
			f := newTickFleet(b, st, 450, instances)
			f.warmUp(70) // longer than the slow-start ramp
			b.ReportAllocs()
			ticks, cpu := f.metric("sealed_ticks_total"), processCPU(b)
			for b.Loop() {
				f.replaceInstance()
				f.runSecond()
			}
			cpu = processCPU(b) - cpu
			ticks = f.metric("sealed_ticks_total") - ticks
			if b.Elapsed().Seconds() > min(ticks, float64(b.N))+2 {
				// Late heartbeats change every host, which is a different workload.
				b.Fatalf("cannot keep up: %v ticks and %d inputs in %v", ticks, b.N, b.Elapsed())
			}
			b.ReportMetric(cpu.Seconds()*1000/ticks, "cpu-ms/tick")
			b.ReportMetric(0, "ns/op")
			f.warmUp(0) // fails unless every replacement is published
		})
	}
}

// Routine evidence allocates a little for each instance. Copying or indexing every instance in
// each tick allocates much more.
func TestDiscoveryTick_UnchangedInstancesAllocateLittle(t *testing.T) {
	const small, large, ticks, limit = 100, 1100, 10, 500
	bytesPerTick := func(instances int) (n int) {
		synctest.Test(t, func(t *testing.T) {
			f := newTickFleet(t, memory.Open(memory.Options{}), instances/50, instances)
			f.warmUp(0)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range ticks {
				f.replaceInstance()
				f.runSecond()
			}
			runtime.ReadMemStats(&after)
			n = int(after.TotalAlloc-before.TotalAlloc) / ticks
		})
		return n
	}
	got := (bytesPerTick(large) - bytesPerTick(small)) / (large - small)
	t.Logf("%d bytes per tick for each unchanged instance", got)
	if got > limit {
		t.Errorf("want at most %d bytes", limit)
	}
}

func processCPU(tb testing.TB) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

const instancesPerHost = 50

// tickFleet is a leader's discovery engine with simulated hosts, probers and clients.
type tickFleet struct {
	tb         testing.TB
	wg         sync.WaitGroup
	leadership *leader.Term
	state      State
	engine     *engine.Engine
	metrics    *prometheus.Registry
	clock      *time.Ticker

	hosts     []*tickHost
	instances []*pb.InstanceReport // instance i is on host i/instancesPerHost
	clients   []tickClient         // instance i belongs to service i%len(clients)
	seconds   uint64
	replaced  int
}

// tickClient reports successful requests to every instance of one service.
type tickClient struct {
	service  string
	reporter *engine.ClientReceiver
	outcomes []outcome.Observation
}

func newTickFleet(tb testing.TB, st store.Store, services, instances int) *tickFleet {
	ctx := tb.Context()
	f := &tickFleet{tb: tb, metrics: prometheus.NewRegistry(), clients: make([]tickClient, services)}
	blobs, err := dir.Open(tb.TempDir())
	f.must(err)
	tb.Cleanup(func() {
		f.wg.Wait()
		f.must(st.Close())
	})
	hosts := hostrpc.New(hostrpc.Config{
		Relays:        func() []string { return nil },
		ObsoleteSlots: func(view.Epoch, []fleet.Instance) []string { return nil },
		PeerName: func(ctx context.Context) (string, error) {
			return fmt.Sprint(ctx.Value(tickHostKey{})), nil
		},
		Admit: func(context.Context, fleet.Host, view.Epoch) (view.Epoch, error) {
			return f.leadership.Epoch(), nil
		},
	})
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	publisher := viewstream.New(viewstream.Config{Log: log})
	f.engine = engine.New(engine.Config{
		Store: st, Bucket: blobs, Sources: func(engine.Leader) []source.Source {
			return []source.Source{hostsource.Source{Hosts: hosts.CachedLister()}}
		}, Publisher: publisher.Views, Acks: publisher.Acks,
		Logger: log, Metrics: f.metrics,
	})
	f.startCache(st, f.populate(instances))
	started := f.engine.Changed()
	f.wg.Go(func() { f.engine.Run(ctx, f.leadership, f.state) })
	<-started
	time.Sleep(time.Second / 2) // inputs arrive between ticks
	f.clock = time.NewTicker(time.Second)
	for i := range 3 * max(2, instances/2000) {
		s, err := f.engine.ConnectProber(fmt.Sprint("p", i), fmt.Sprint("z", i%3))
		f.must(err)
		f.wg.Go(func() { runTickProber(s) })
	}
	for i, h := range f.hosts {
		f.wg.Go(func() { _ = hosts.Attach(h) }) // ends with ctx
		h.in <- &pb.AttachRequest{Message: &pb.AttachRequest_Hello{
			Hello: &pb.HostHello{Name: h.Name, Zone: h.Zone},
		}}
		h.report(&pb.HostReport{Full: true, Instances: f.instances[i*instancesPerHost:][:instancesPerHost]})
	}
	return f
}

func (f *tickFleet) must(err error) {
	f.tb.Helper()
	if err != nil {
		f.tb.Fatal(err)
	}
}

// populate creates the hosts, instances and clients, and returns their store records.
func (f *tickFleet) populate(instances int) (writes []store.Write) {
	add := func(kind, name string, v any) { writes = append(writes, putKey(key(kind, name), 0, v)) }
	for i := range instances / instancesPerHost {
		h := fleet.Host{Name: fmt.Sprint("h", i), Zone: fmt.Sprint("z", i%3)}
		ctx := context.WithValue(f.tb.Context(), tickHostKey{}, h.Name)
		f.hosts = append(f.hosts, &tickHost{Host: h, ctx: ctx, in: make(chan *pb.AttachRequest)})
		add(service.KindHost.Name, h.Name, h)
	}
	f.instances = make([]*pb.InstanceReport, instances)
	for s := range f.clients {
		name, c := fmt.Sprint("s", s), &f.clients[s]
		c.service, c.reporter = name, f.engine.NewClientReceiver("gateway/"+name)
		rev := service.Revision{
			Name: workload.RevisionName(name, 1), Service: name, Number: 1, State: service.RevisionServing,
		}
		for i := s; i < instances; i += len(f.clients) {
			h, slot := f.hosts[i/instancesPerHost], fleet.SlotID(rev.Name, rev.NextIndex)
			rev.NextIndex++
			rev.Slots = append(rev.Slots, service.Slot{ID: slot, Host: h.Name, Zone: h.Zone})
			f.instances[i] = &pb.InstanceReport{
				Id: fmt.Sprintf("%026d", i), Service: name, Revision: rev.Name, Slot: slot,
				Address: fmt.Sprintf("10.0.%d.%d:80", i/256, i%256), State: string(fleet.InstanceLive),
			}
			c.outcomes = append(c.outcomes, outcome.Observation{Instance: f.instances[i].GetId(), OK: 20})
		}
		split := routing.Split{Revision: rev.Name, Percent: 100, Group: rev.Name, Allowed: []string{rev.Name}}
		route := routing.Route{Service: name, Splits: []routing.Split{split}}
		add(service.KindDesired.Name, name, service.Desired{Service: name, Generation: 1, Instances: 1})
		add(service.KindRevision.Name, rev.Name, rev)
		add(service.KindRoutes.Name, name, service.Routes{Service: name, Current: route})
		add(engine.KindContract.Name, name, eligibility.DefaultContract())
		add(policy.Kind.Name, name, policy.DefaultPolicy())
	}
	return writes
}

// startCache stores the records and starts the part of a leader that follows the store.
func (f *tickFleet) startCache(st store.Store, records []store.Write) {
	_, err := st.Apply(f.tb.Context(), store.Transaction{ID: "populate", Writes: records})
	f.must(err)
	c := NewForTest(nil, Config{Store: st, Hosts: staticHosts{&staticCluster{}}, Gateways: staticGateways{&staticCluster{}}})
	f.leadership = idleTerm(f.tb, c).leadership
	f.state = c.State()
}

// runSecond sends one second's heartbeats and outcomes, and waits until that second has passed.
func (f *tickFleet) runSecond() {
	f.seconds++
	heartbeat := &pb.AttachRequest{Message: &pb.AttachRequest_Heartbeat{Heartbeat: &pb.HostHeartbeat{}}}
	for _, h := range f.hosts {
		h.in <- heartbeat
	}
	for _, c := range f.clients {
		c.reporter.Submit(outcome.Report{Sequence: f.seconds, Rows: c.outcomes})
	}
	f.must(f.leadership.Commit(f.tb.Context(), []store.Write{{Key: key(leader.Kind.Name, "heartbeat"), Unconditional: true, Body: []byte("{}")}}))
	if f.seconds%15 == 0 {
		_, err := f.metrics.Gather()
		f.must(err)
	}
	<-f.clock.C
}

// replaceInstance makes the next host report a new process in one of its slots.
func (f *tickFleet) replaceInstance() {
	f.replaced++
	i := f.replaced * (instancesPerHost + 1) % len(f.instances)
	old, id := f.instances[i], fmt.Sprintf("%026d", len(f.instances)+f.replaced)
	next := &pb.InstanceReport{
		Id: id, Service: old.GetService(), Revision: old.GetRevision(), Slot: old.GetSlot(),
		Address: old.GetAddress(), State: old.GetState(),
	}
	f.instances[i] = next
	f.clients[i%len(f.clients)].outcomes[i/len(f.clients)].Instance = id
	f.hosts[i/instancesPerHost].report(&pb.HostReport{
		Instances: []*pb.InstanceReport{next}, Removed: []string{old.GetId()},
	})
}

// warmUp runs until the fleet has converged, and then for the given seconds with changes.
func (f *tickFleet) warmUp(seconds int) {
	for deadline := f.seconds + 300; !f.converged(); f.runSecond() {
		if f.seconds > deadline {
			f.tb.Fatal("not all instances are published and probed")
		}
	}
	for range seconds {
		f.replaceInstance()
		f.runSecond()
	}
}

func (f *tickFleet) converged() bool {
	for _, c := range f.clients {
		v := f.engine.View(c.service)
		if v == nil {
			return false
		}
		for _, o := range c.outcomes {
			if e, _ := v.Endpoint(o.Instance); e.Verdict != view.Eligible {
				return false
			}
		}
	}
	return int(f.metric("probe_targets")) == len(f.instances)
}

func (f *tickFleet) metric(name string) float64 {
	families, err := f.metrics.Gather()
	f.must(err)
	for _, family := range families {
		if m := family.GetMetric()[0]; family.GetName() == "fairlead_discovery_"+name {
			return m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	f.tb.Fatalf("no metric %s", name)
	return 0
}

// runTickProber reports a successful probe of each assigned target at the assigned interval.
func runTickProber(s *scheduler.ProberStream) {
	type target struct{ handle, seconds uint32 }
	var targets []target // sorted by handle
	find := func(handle uint32) (int, bool) {
		return slices.BinarySearchFunc(targets, handle, func(x target, h uint32) int {
			return cmp.Compare(x.handle, h)
		})
	}
	var results []scheduler.ProbeResult
	clock := time.NewTicker(time.Second)
	for second := uint32(1); ; {
		select {
		case <-s.Done():
			return
		case <-s.Wake():
			update := s.NextUpdate()
			for _, x := range update.Targets {
				i, found := find(x.NumericID)
				if !found {
					targets = slices.Insert(targets, i, target{handle: x.NumericID})
				}
				targets[i].seconds = max(1, uint32(x.Interval/time.Second))
			}
			for _, handle := range update.RemovedTargets {
				i, _ := find(handle)
				targets = slices.Delete(targets, i, i+1)
			}
		case <-clock.C:
			results = results[:0]
			for _, x := range targets {
				if (x.handle+second)%x.seconds == 0 {
					results = append(results, scheduler.ProbeResult{Instance: x.handle})
				}
			}
			s.Submit(uint64(second), results)
			second++
		}
	}
}

type tickHostKey struct{}

// tickHost is a host's attach stream without the transport.
type tickHost struct {
	grpc.ServerStream
	fleet.Host
	ctx context.Context
	in  chan *pb.AttachRequest
}

func (h *tickHost) Context() context.Context      { return h.ctx }
func (h *tickHost) Send(*pb.AttachResponse) error { return nil }

func (h *tickHost) Recv() (*pb.AttachRequest, error) {
	select {
	case m := <-h.in:
		return m, nil
	case <-h.ctx.Done():
		return nil, io.EOF
	}
}

func (h *tickHost) report(r *pb.HostReport) {
	h.in <- &pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: r}}
}
