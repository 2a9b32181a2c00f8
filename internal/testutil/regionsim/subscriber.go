package regionsim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// resultsPerRow is the number of requests that a subscriber makes to each instance that it reports.
const resultsPerRow = 10

// subscriber simulates an application that uses the resolver. It acknowledges views, and reports the
// outcomes of imaginary requests to their endpoints.
type subscriber struct {
	region        *Region
	name, zone    string
	creds         credentials.TransportCredentials
	relays        []string // in order of preference
	subscriptions []*subscription
	connected     atomic.Bool
	spread        time.Duration // the server's period for reconnections
}

// subscription is one subscriber's cache of one service.
type subscription struct {
	service *service
	number  int // among the service's subscriptions
	view    atomic.Pointer[cachedView]
}

func (s *subscriber) run(ctx context.Context) {
	loop := loopOver(s.relays...)
	loop.JitterWindow = func() time.Duration { return s.spread }
	dialer{creds: s.creds, errors: &s.region.disconnects.subscribers, fresh: true}.reconnect(ctx, loop, s.session)
}

// subscriberStream is one connection of a subscriber.
type subscriberStream struct {
	*subscriber
	epoch      view.Epoch
	regionName string
	heartbeat  time.Duration

	sendMu sync.Mutex
	writer *viewclient.RequestWriter // as in a real client
}

func (s *subscriber) session(ctx context.Context, conn *grpc.ClientConn, idle *time.Timer) error {
	stream, err := pb.NewSubscriptionServiceClient(conn).Subscribe(ctx, grpc.ForceCodecV2(&s.region.codec))
	if err != nil {
		return err
	}
	st := &subscriberStream{subscriber: s, writer: viewclient.NewRequestWriter(stream.Send), heartbeat: reconnect.HeartbeatInterval}
	hello := &pb.SubscribeHello{Name: s.name, Session: s.name, Library: library, CacheEmpty: true}
	for _, sub := range s.subscriptions {
		hello.CacheEmpty = hello.GetCacheEmpty() && sub.view.Load() == nil
	}
	st.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: hello}})
	defer s.connected.Store(false)
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		switch ackCanWait := m.GetAckCanWait(); m := m.GetMessage().(type) {
		case *pb.SubscribeResponse_Welcome:
			err = st.welcome(ctx, m.Welcome)
		case *pb.SubscribeResponse_Admission:
			s.spread = m.Admission.GetSpread().AsDuration()
		case *pb.SubscribeResponse_Heartbeat:
			st.heartbeat = max(reconnect.HeartbeatInterval, time.Duration(m.Heartbeat.GetNextMs())*time.Millisecond)
			st.write(func(w *viewclient.RequestWriter) error { w.SetInterval(st.heartbeat); return nil })
		case *pb.SubscribeResponse_Changes:
			err = st.apply(m.Changes.GetChanges(), ackCanWait)
		case *pb.SubscribeResponse_Rejected:
			err = fmt.Errorf("subscriptions were rejected: %v", m.Rejected)
		case *pb.SubscribeResponse_Rejection:
			err = reconnect.Rejection{Reason: m.Rejection.GetReason(), RetryAfter: m.Rejection.GetRetry().AsDuration()}
		}
		if err != nil {
			return err
		}
		idle.Reset(max(reconnect.IdleTimeout, 3*st.heartbeat))
	}
}

// write reports whether f succeeded. Recv returns the error.
func (st *subscriberStream) write(f func(*viewclient.RequestWriter) error) bool {
	st.sendMu.Lock()
	defer st.sendMu.Unlock()
	return f(st.writer) == nil
}

func (st *subscriberStream) send(m *pb.SubscribeRequest) bool {
	return st.write(func(w *viewclient.RequestWriter) error { return w.Send(m) })
}

// welcome adopts the server's epoch. The first welcome also starts the subscriptions and reports.
func (st *subscriberStream) welcome(ctx context.Context, w *pb.SubscribeWelcome) error {
	epoch := wire.Epoch(w.GetEpoch())
	if epoch.Incarnation == "" {
		epoch.Incarnation = st.epoch.Incarnation
	} else {
		st.regionName = w.GetRegion()
	}
	st.epoch = epoch
	edit := &pb.SubscriptionEdit{}
	for _, sub := range st.subscriptions {
		add := &pb.Subscription{Service: sub.service.name}
		if v := sub.view.Load(); v != nil {
			if epoch.Number < v.Version.Epoch {
				return errors.New("the server follows a former leader") // as a real client would notice
			}
			add.Cached = wire.SnapshotRefProto(v.Version, viewdiff.DigestOf(v.Service).String())
		}
		edit.Add = append(edit.Add, add)
	}
	if !st.connected.Swap(true) {
		st.spread = w.GetAdmission().GetSpread().AsDuration()
		st.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: edit}})
		go st.report(ctx)
	}
	return nil
}

// apply updates the cached views and acknowledges them.
func (st *subscriberStream) apply(changes []*pb.ViewChange, ackCanWait bool) error {
	acks := &pb.ViewsApplied{}
	for _, c := range changes {
		sub := st.subscriptionTo(c.GetService())
		if sub == nil {
			return st.region.violations.add(UnrequestedView, "%s received a view of %s", st.name, c.GetService())
		}
		v, err := sub.service.apply(sub, c, st.regionName, st.epoch)
		if err != nil {
			return err
		}
		acks.Views = append(acks.Views, &pb.AppliedView{Service: c.GetService(), Epoch: v.Epoch, Counter: v.Counter})
	}
	st.write(func(w *viewclient.RequestWriter) error { return w.Acknowledge(acks, ackCanWait) })
	st.region.counters.deliveries.Add(uint64(len(changes)))
	return nil
}

func (s *subscriber) hasViews() bool {
	return !slices.ContainsFunc(s.subscriptions, func(x *subscription) bool { return x.view.Load() == nil })
}

func (s *subscriber) subscriptionTo(name string) *subscription {
	for _, sub := range s.subscriptions {
		if sub.service.name == name {
			return sub
		}
	}
	return nil
}

// report sends request outcomes every second, and heartbeats, until ctx is done.
func (st *subscriberStream) report(ctx context.Context) {
	if !retry.Sleep(ctx, rand.N(time.Second)) {
		return
	}
	batch := &pb.ReportOutcomesRequest{Zone: st.zone}
	var rows []outcome.Observation
	var encoded []byte
	for tick := time.Tick(time.Second); ; {
		select {
		case <-ctx.Done():
			return
		case <-st.writer.Idle.C:
			st.write((*viewclient.RequestWriter).SendHeartbeat)
			continue
		case <-tick:
		}
		var views viewSet
		for i, sub := range st.subscriptions {
			views[i] = sub.view.Load()
		}
		if rows = st.region.appendRows(rows[:0], &views); len(rows) == 0 {
			continue
		}
		batch.Sequence++
		encoded, _ = proto.MarshalOptions{}.MarshalAppend(encoded[:0], batch) // the zone is valid
		if encoded = encodeRows(encoded, rows); st.send(&pb.SubscribeRequest{Outcomes: encoded}) {
			st.region.counters.rows.Add(uint64(len(rows)))
		}
	}
}

// usualTiming has most requests take 8 ms, and some 11 or 23 ms.
var usualTiming = &outcome.Timing{BusyMicros: 100_000, Latency: outcome.Histogram{7*32 + 8, 2*32 + 9, 1*32 + 11}}

// encodedRows holds a row without its instance for each number of failures.
var encodedRows = func() (all [resultsPerRow + 1][]byte) {
	for failed := range uint32(len(all)) {
		row := &pb.InstanceOutcomes{Ok: resultsPerRow - failed, Failed: failed, Bytes: 20_000, BusyMicros: usualTiming.BusyMicros}
		if failed == 0 {
			row.Latency = usualTiming.Latency
		}
		all[failed], _ = proto.Marshal(row)
	}
	return all
}()

// encodeRows appends the rows field of a report to b.
func encodeRows(b []byte, rows []outcome.Observation) []byte {
	const rowsField, instanceField = 2, 1
	for _, x := range rows {
		b = protowire.AppendTag(b, rowsField, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(protowire.SizeTag(instanceField)+protowire.SizeBytes(len(x.Instance))+len(encodedRows[x.Failed])))
		b = protowire.AppendString(protowire.AppendTag(b, instanceField, protowire.BytesType), x.Instance)
		b = append(b, encodedRows[x.Failed]...)
	}
	return b
}

// viewSet holds one client's views. Elements may be nil.
type viewSet [servicesPerSubscriber]*cachedView

// appendRows describes requests to distinct endpoints, chosen evenly from all of a client's views. Requests to a
// lost zone fail.
func (r *Region) appendRows(rows []outcome.Observation, cached *viewSet) []outcome.Observation {
	var views [servicesPerSubscriber][]view.Endpoint
	total := 0
	for i, v := range cached {
		if v != nil {
			views[i] = v.Endpoints
			total += len(v.Endpoints)
		}
	}
	want, current, skipped := min(total, int(r.rowsPerReport.Load())), 0, 0
	for i := range want {
		// Take one endpoint from each of want equal ranges.
		from, to := i*total/want, (i+1)*total/want
		position := from + rand.N(to-from)
		for position-skipped >= len(views[current]) {
			skipped, current = skipped+len(views[current]), current+1
		}
		e := &views[current][position-skipped]
		for k := 1; r.isIdle(e.ID) && k < len(views[current]); k++ {
			e = &views[current][(position-skipped+k)%len(views[current])]
		}
		failed, called := r.requestsTo(e)
		if !called {
			continue
		}
		if failed > 0 {
			rows = append(rows, outcome.Observation{Instance: e.ID, OK: resultsPerRow - failed, Failed: failed})
		} else {
			rows = append(rows, outcome.Observation{Instance: e.ID, OK: resultsPerRow, Timing: usualTiming})
		}
	}
	return rows
}

// requestsTo returns how many of a row's requests to an endpoint fail, and whether it gets any.
func (r *Region) requestsTo(e *view.Endpoint) (failed uint32, called bool) {
	if e.Weight == 0 || r.zoneIsLost(e.Zone) {
		return resultsPerRow, e.Weight > 0
	}
	if r.numFaulty.Load() > 0 {
		if inst := r.instance(e.ID); inst != nil && Fault(inst.fault.Load()) == GreyFailure {
			return resultsPerRow / 2, true
		}
	}
	return 0, true
}

// isIdle selects one instance in 32 that gets no requests, so that only probers can find its faults.
func (r *Region) isIdle(id string) bool {
	return r.cfg.Size.SimulatedRelays > 0 && id[len(id)-1] == '0'
}
