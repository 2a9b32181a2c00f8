package engine

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/view"
)

// BenchmarkRegion measures the CPU time that discovery needs for one second of a region: 60,000 instances
// in services of skewed sizes, 90 probers, and two relays that each send a row for every instance. It
// excludes gRPC, the database and the production of the input. Use -benchtime 1x.
func BenchmarkRegion(b *testing.B) {
	r := newBenchRegion(b)
	r.measure(95, 42) // until slow start is over
	for _, phase := range []struct {
		name             string
		seconds, changes int
	}{{"steady", 30, 42}, {"burst", 10, 667}} {
		cost := r.measure(phase.seconds, phase.changes)
		for step, d := range cost {
			b.ReportMetric(d.Seconds()*1000/float64(phase.seconds), phase.name+"-"+step+"-cpu-ms")
		}
	}
	b.ReportMetric(float64(r.term.archiver.Evidence.Status().WrittenBytes)/120, "evidence-B/s")
	r.stop()
	withLeader := liveHeap()
	r.engine, r.term, r.probers, r.relays = nil, nil, nil, nil
	b.ReportMetric(float64(withLeader-liveHeap())/(1<<20), "heap-MiB")
	start := cpuTime()
	r.lead()
	b.ReportMetric((cpuTime() - start).Seconds(), "failover-cpu-s")
	for _, e := range r.engine.View("s0").Endpoints {
		if e.ID < fmt.Sprintf("%010d", regionInstances) && e.Weight != view.FullWeight {
			b.Fatalf("after a failover, an original instance has the endpoint %+v", e)
		}
	}
	r.stop()
	b.ReportMetric(0, "ns/op")
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // the arguments are valid
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func liveHeap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

const regionInstances, regionServices, regionHosts = 60_000, 450, 1200

// benchRegion drives an engine without waiting between ticks. It is also the engine's leader and hosts.
type benchRegion struct {
	*fakeLeader
	b            *testing.B
	random       *rand.Rand
	bucket       *fakeBucket
	transactions atomic.Int64

	hosts   []fleet.HostState
	changed []fleet.HostState // since the last call to ChangesSince
	slots   [][2]int          // host and index of each instance, grouped by service
	created int
	second  uint64

	engine  *Engine
	term    *leaderState
	stop    func()
	probers map[*scheduler.ProberStream]map[uint32]time.Duration // probe intervals by numeric ID
	relays  []*RelayReceiver
	batch   outcome.MergedBatch
}

func newBenchRegion(b *testing.B) *benchRegion {
	st := memory.Open(memory.Options{})
	b.Cleanup(func() { st.Close() })
	r := &benchRegion{
		fakeLeader: &fakeLeader{store: tabletest.Open(b, st)}, b: b, random: rand.New(rand.NewPCG(1, 2)),
		bucket: &fakeBucket{objects: map[string][]byte{}}, hosts: make([]fleet.HostState, regionHosts),
	}
	for i := range regionInstances {
		h := &r.hosts[i%regionHosts]
		h.Name, h.Zone, h.Connected, h.Reported = fmt.Sprint("h", i%regionHosts), fmt.Sprint("z", i%3), true, true
		service := fmt.Sprint("s", int(regionServices*math.Pow(float64(i)/regionInstances, 2))) // s0 has 2,829
		r.slots = append(r.slots, [2]int{i % regionHosts, len(h.Instances)})
		h.Instances = append(h.Instances, fleet.Instance{
			ID: r.newID(), Service: service, Revision: service + "-00001", Slot: fleet.SlotID(service+"-00001", i),
			Address: fmt.Sprintf("10.0.%d.%d:80", i/256, i%256), State: fleet.InstanceLive,
		})
	}
	r.lead()
	return r
}

// newID returns an ID that, like a ULID, has an ordered and a random part.
func (r *benchRegion) newID() string {
	r.created++
	return fmt.Sprintf("%010d%016x", r.created-1, r.random.Uint64())
}

func (r *benchRegion) lead() {
	ctx, cancel := context.WithCancel(r.b.Context())
	r.number++
	r.engine = New(Config{Store: r.store, Bucket: r.bucket, Sources: onlyHosts(r), Publisher: noopPublisher{}, Acks: noopPublisher{}})
	t := r.engine.startTerm(ctx, r)
	r.engine.setLeaderState(t)
	var tasks sync.WaitGroup
	tasks.Go(func() { t.records.Run(ctx) })
	tasks.Go(func() { t.probes.Run(ctx) })
	r.term, r.stop = t, func() { cancel(); tasks.Wait(); t.tasks.Wait(); r.stop = nil }
	r.relays = []*RelayReceiver{r.engine.NewRelayReceiver(), r.engine.NewRelayReceiver()}
	r.probers = map[*scheduler.ProberStream]map[uint32]time.Duration{}
	for i := range 90 {
		s, _ := r.engine.ConnectProber(fmt.Sprint("p", i), fmt.Sprint("z", i%3))
		r.probers[s] = map[uint32]time.Duration{}
	}
}

func (r *benchRegion) Commit(ctx context.Context, writes []store.Write) error {
	_, err := r.store.Apply(ctx, store.Transaction{ID: fmt.Sprint(r.transactions.Add(1)), Writes: writes})
	return err
}

func (r *benchRegion) HasService(string) bool    { return true }
func (r *benchRegion) Changed() <-chan struct{}  { return nil }
func (r *benchRegion) States() []fleet.HostState { return slices.Clone(r.hosts) }

func (r *benchRegion) ChangesSince(version uint64) fleet.HostChanges {
	out := fleet.HostChanges{Hosts: r.changed, Complete: version == 0, Version: 1}
	if r.changed = nil; out.Complete {
		out.Hosts = r.States()
	}
	return out
}

func (r *benchRegion) TakeRouteChanges(all bool) routing.Changes {
	out := routing.Changes{Sequence: 1, Full: all}
	for i := 0; all && i < regionServices; i++ {
		route := routeTo(fmt.Sprintf("s%d-00001", i))
		route.Service = fmt.Sprint("s", i)
		out.Routes = append(out.Routes, route)
	}
	return out
}

// measure runs for some seconds, in each of which the given number of instances exit and are replaced.
func (r *benchRegion) measure(seconds, changes int) map[string]time.Duration {
	cost, ctx := map[string]time.Duration{}, r.b.Context()
	timed := func(step string, f func()) {
		start := cpuTime()
		f()
		cost[step] += cpuTime() - start
	}
	var decoder ingest.RelayDecoder
	for range seconds {
		r.second++
		for _, relay := range r.relays {
			messages := r.relayMessages(relay)
			timed("relays", func() {
				for _, m := range messages {
					if err := decoder.Decode(m); err != nil || !decoder.Submit(relay) {
						r.b.Fatal("report rejected: ", err)
					}
				}
			})
		}
		timed("probes", r.probe)
		const flushes = int(time.Second / urgentPublishInterval)
		for i := range flushes {
			r.restart((changes + i) / flushes)
			timed("exits", func() {
				r.term.inventory.RefreshExits(true)
				r.term.mu.Lock()
				exits := r.term.evaluateExited()
				r.term.mu.Unlock()
				r.term.publishExits(ctx, exits)
			})
		}
		timed("tick", func() { r.term.tick(ctx) })
		timed("archive", func() {
			if r.second%30 == 0 && r.term.archiver.Evidence.Flush(ctx) != nil {
				r.b.Fatal("cannot write evidence")
			}
		})
		timed("store", func() { <-r.term.records.Stored() })
	}
	return cost
}

func (r *benchRegion) restart(n int) {
	for range n {
		at := r.slots[r.random.IntN(len(r.slots))]
		h := &r.hosts[at[0]]
		h.Instances = slices.Clone(h.Instances)
		h.Instances[at[1]].ID = r.newID()
		r.changed = append(r.changed, *h)
	}
}

func (r *benchRegion) probe() {
	var results []evidence.ProbeResult
	for s, targets := range r.probers {
		update := s.NextUpdate()
		for _, x := range update.Targets {
			targets[x.NumericID] = x.Interval
		}
		for _, id := range update.RemovedTargets {
			delete(targets, id)
		}
		results = results[:0]
		for id, interval := range targets {
			if (uint64(id)+r.second)%max(uint64(interval/time.Second), 1) == 0 {
				results = append(results, evidence.ProbeResult{Instance: id})
			}
		}
		s.Submit(r.second, results)
	}
}

// relayMessages returns ten successful requests for each instance, in three latency buckets.
func (r *benchRegion) relayMessages(relay *RelayReceiver) (messages [][]byte) {
	r.batch = outcome.MergedBatch{Reports: 3000, Instances: slices.Grow(r.batch.Instances, len(r.slots))[:len(r.slots)]}
	for i, at := range r.slots {
		n, row := r.random.Uint64(), &r.batch.Instances[i]
		client := outcome.ClientSet(0).With(n)
		row.Instance, row.Outcomes = r.hosts[at[0]].Instances[at[1]].ID, outcome.Outcomes{OK: 10, Compared: 10, Reporters: client}
		row.Samples = append(row.Samples[:0], outcome.LatencySamples{Bucket: uint8(5 + n>>8%3), Reporters: client})
		row.Stats = outcome.Stats{Requests: 10, Timing: outcome.Timing{
			BusyMicros: 30_000 + n>>16%20_000, Latency: append(row.Stats.Latency[:0], (1+n>>32%3)*32+5, (6-n>>32%3)*32+6, 3*32+7),
		}}
	}
	for i, report := range ingest.EncodeRelayBatch(r.batch) {
		report.Message.Sequence = relay.sequence + uint64(i) + 1
		m, err := proto.Marshal(report.Message)
		if err != nil {
			r.b.Fatal(err)
		}
		messages = append(messages, m)
	}
	return messages
}
