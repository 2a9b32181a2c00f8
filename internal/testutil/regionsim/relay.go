package regionsim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
)

// tallyInterval matches the interval at which a real relay reports its clients' acknowledgements.
const tallyInterval = 200 * time.Millisecond

// relay simulates a relay. The leader sends it every view, and receives the acknowledgements and outcomes of its clients.
type relay struct {
	region  *Region
	clients *relayClients
	name    string
	keys    *identity.Keystore

	mu      sync.Mutex
	applied map[string]*pb.AppliedView // by service, since the last tally
}

func (r *relay) run(ctx context.Context) {
	d := dialer{creds: identity.ClientCredentials(r.keys, identity.Control), errors: &r.region.disconnects.relays}
	d.reconnect(ctx, loopOver(r.region.controls...), r.session)
}

func (r *relay) session(ctx context.Context, conn *grpc.ClientConn, idle *time.Timer) error {
	stream, err := pb.NewSubscriptionServiceClient(conn).Subscribe(ctx, grpc.ForceCodecV2(&r.region.codec))
	if err != nil {
		return err
	}
	out := newOutbox[pb.SubscribeRequest]()
	out.add(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: &pb.SubscribeHello{Name: r.name, Session: r.name, Library: library}}})
	go out.run(ctx, stream.Send, &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}})
	for epoch := uint64(0); ; idle.Reset(leaderTimeout) {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		switch m := m.GetMessage().(type) {
		case *pb.SubscribeResponse_Welcome:
			if epoch == 0 {
				r.subscribe(out)
				go r.sendTallies(ctx, out)
				go r.sendOutcomes(ctx, conn)
			}
			epoch = m.Welcome.GetEpoch().GetNumber()
		case *pb.SubscribeResponse_Changes:
			out.add(r.acknowledge(m.Changes.GetChanges(), epoch))
		case *pb.SubscribeResponse_RosterRequest:
			roster := &pb.Roster{RequestId: m.RosterRequest.GetRequestId(), Service: m.RosterRequest.GetService()}
			out.add(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Roster{Roster: roster}})
		case *pb.SubscribeResponse_Rejection:
			return errors.New(m.Rejection.GetReason())
		}
	}
}

func (r *relay) subscribe(out *outbox[pb.SubscribeRequest]) {
	edit := &pb.SubscriptionEdit{}
	for _, s := range r.region.serviceList {
		add := &pb.Subscription{Service: s.name}
		if v := s.newestView(); v != nil {
			add.Cached = wire.SnapshotRefProto(v.Version, viewdiff.DigestOf(v.Service).String())
			r.record(&pb.AppliedView{Service: s.name, Epoch: v.Version.Epoch, Counter: v.Version.Counter})
		}
		edit.Add = append(edit.Add, add)
	}
	out.add(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: edit}})
	out.add(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: &pb.RelayState{Subscribers: uint32(len(r.clients.all))}}})
}

func (r *relay) record(v *pb.AppliedView) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.applied[v.GetService()] = v
}

func (r *relay) acknowledge(changes []*pb.ViewChange, epoch uint64) *pb.SubscribeRequest {
	acks := &pb.ViewsApplied{}
	for _, c := range changes {
		v := &pb.AppliedView{Service: c.GetService(), Epoch: cmp.Or(c.GetEpoch().GetNumber(), epoch), Counter: c.GetCounter()}
		r.record(v)
		acks.Views = append(acks.Views, v)
	}
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: acks}}
}

// sendTallies reports that all clients have applied the views that arrived in each interval.
func (r *relay) sendTallies(ctx context.Context, out *outbox[pb.SubscribeRequest]) {
	for retry.Sleep(ctx, tallyInterval) {
		tally := &pb.RelayTally{}
		r.mu.Lock()
		for name, v := range r.applied {
			n := r.clients.callers[name]
			tally.Services = append(tally.Services, &pb.SubscriberCounts{
				Service: name, Subscribers: n, Versions: []*pb.VersionTally{{Epoch: v.GetEpoch(), Counter: v.GetCounter(), Subscribers: n}},
			})
		}
		clear(r.applied)
		r.mu.Unlock()
		if len(tally.Services) > 0 {
			out.add(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: tally}})
		}
	}
}

func (r *relay) sendOutcomes(ctx context.Context, conn *grpc.ClientConn) {
	for retry.Sleep(ctx, rand.N(time.Second)) {
		stream, err := pb.NewEvidenceServiceClient(conn).ReportMerged(ctx)
		for tick, sequence := time.Tick(time.Second), uint64(0); err == nil && ctx.Err() == nil; <-tick {
			second := r.clients.last.Load()
			for i := 0; i < len(second.messages) && err == nil; i++ {
				sequence++
				err = stream.Send(&pb.ReportMergedRequest{Sequence: sequence, Services: second.messages[i].GetServices()})
			}
			r.region.counters.relayedRows.Add(second.rows)
		}
	}
}

// relayClients merges the reports of one relay's clients. To save CPU time, all simulated relays send the same ones.
type relayClients struct {
	region  *Region
	all     []relayClient
	callers map[string]uint32 // by service
	last    atomic.Pointer[mergedSecond]
}

type relayClient struct {
	stream   *outcome.Stream
	services []*service
}

type mergedSecond struct {
	messages []*pb.ReportMergedRequest
	rows     uint64 // that the clients reported
}

func newRelayClients(r *Region) *relayClients {
	c, random := &relayClients{region: r, callers: map[string]uint32{}}, rand.New(rand.NewPCG(r.cfg.Seed, 2))
	for i, chosen := range r.cfg.Size.chooseServices(r.cfg.Size.ClientsPerRelay, random) {
		var services []*service
		for _, j := range chosen {
			services = append(services, r.serviceList[j])
			c.callers[r.serviceList[j].name]++
		}
		c.all = append(c.all, relayClient{outcome.NewStream(fmt.Sprint("caller/relayed-", i), ""), services})
	}
	c.last.Store(&mergedSecond{})
	return c
}

// Locate implements [outcome.Catalog].
func (c *relayClients) Locate(id string) (service, revision string, ok bool) {
	inst := c.region.instance(id)
	if inst == nil {
		return "", "", false
	}
	return inst.assignment.GetService(), inst.assignment.GetRevision(), true
}

var unrestricted outcome.ServiceInfo

// Describe implements [outcome.Catalog].
func (c *relayClients) Describe(string) *outcome.ServiceInfo { return &unrestricted }

// repeatedSeconds is how often relays send the same reports, unless an instance is failing requests.
const repeatedSeconds = 4

func (c *relayClients) run() {
	r, merger := c.region, outcome.NewMerger(c, &outcome.Discards{})
	var rows []outcome.Observation
	for tick, second := time.Tick(time.Second), uint64(0); r.ctx.Err() == nil; <-tick {
		if second++; second%repeatedSeconds != 1 && r.numFaulty.Load() == 0 {
			continue
		}
		before := merger.AcceptedRows()
		for i, client := range c.all {
			var views viewSet
			for k, s := range client.services {
				views[k] = s.newestView()
			}
			rows = r.appendRows(rows[:0], &views)
			merger.Add(client.stream, outcome.Report{Sequence: second, Caller: outcome.Caller{Zone: Zones[i%len(Zones)]}, Rows: rows})
		}
		var e ingest.RelayEncoder
		merger.Flush(e.Add)
		c.last.Store(&mergedSecond{e.Messages, merger.AcceptedRows() - before})
	}
}
