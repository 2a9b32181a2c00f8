package regionsim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	// StartupTime is how long a simulated process takes to become ready.
	StartupTime = 500 * time.Millisecond
	// restartDelay and leaderTimeout match the real host's first restart backoff and idle timeout.
	restartDelay  = 100 * time.Millisecond
	leaderTimeout = 5 * time.Second
	drainTime     = 50 * time.Millisecond
)

// host simulates a host. It obeys the leader's commands, but its instances are only records.
type host struct {
	region     *Region
	name, zone string
	ip         net.IP
	keys       *identity.Keystore

	mu       sync.Mutex
	epoch    *pb.Epoch
	slots    map[string]*instance // the latest instance of each slot
	ports    int                  // the number of ports that have been allocated
	toLeader *outbox[pb.AttachRequest]
	gateways map[string]*gatewayLink // by name

	lastAnnounced string // the greatest instance ID that was sent to a leader
}

// instance is a simulated process. host.mu guards the fields that are not atomic.
type instance struct {
	id, address string
	host        *host
	service     *service // nil if no subscriber follows it
	assignment  *pb.AssignCommand
	restarts    int32
	state       fleet.InstanceState
	liveSince   time.Time

	// listening is true from the end of startup until the exit.
	listening atomic.Bool
	// isolated is set once the instance has a fault or its zone was lost or evacuated, which justifies any later withdrawal.
	isolated atomic.Bool
	fault    atomic.Int32 // a Fault, which only a restart ends
}

// run keeps the host connected to the leader and the gateways until ctx is done.
func (h *host) run(ctx context.Context) {
	var links sync.WaitGroup
	defer links.Wait()
	d := dialer{creds: identity.ClientCredentials(h.keys, identity.Control), source: h.ip, errors: &h.region.disconnects.hosts}
	d.reconnect(ctx, loopOver(h.region.controls...), func(session context.Context, conn *grpc.ClientConn, idle *time.Timer) error {
		return h.attach(session, conn, idle, func(g *pb.GatewayAddress) {
			if link := h.addGateway(g.GetName()); link != nil {
				links.Go(func() { link.run(ctx, g.GetCreditAddress()) })
			}
		})
	})
}

// attach runs one session with the leader.
func (h *host) attach(ctx context.Context, conn *grpc.ClientConn, idle *time.Timer, onGateway func(*pb.GatewayAddress)) error {
	idle.Reset(leaderTimeout)
	stream, err := pb.NewHostControlServiceClient(conn).Attach(ctx)
	if err != nil {
		return err
	}
	capacity := &pb.HostCapacity{FreeBytes: 1 << 40, MemoryBytes: 256 << 30}
	h.mu.Lock()
	hello := &pb.HostHello{Name: h.name, Zone: h.zone, Session: h.name, Epoch: h.epoch, Library: library, Capacity: capacity, Ip: h.ip.String()}
	hello.LastAnnounced = h.lastAnnounced
	h.mu.Unlock()
	_ = stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Hello{Hello: hello}}) // Recv returns the error
	defer h.detach()
	send := func(m *pb.AttachRequest) error {
		if beat := m.GetHeartbeat(); beat != nil {
			beat.Time = timestamppb.Now()
		}
		return stream.Send(m)
	}
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		idle.Reset(leaderTimeout)
		switch m := m.GetMessage().(type) {
		case *pb.AttachResponse_Rejection:
			return errors.New(m.Rejection.GetReason())
		case *pb.AttachResponse_Welcome:
			out, err := h.welcome(m.Welcome.GetEpoch())
			if err != nil {
				return err
			}
			go out.run(ctx, send, &pb.AttachRequest{Message: &pb.AttachRequest_Heartbeat{Heartbeat: &pb.HostHeartbeat{}}})
		case *pb.AttachResponse_Command:
			h.execute(m.Command)
		case *pb.AttachResponse_Gateways:
			for _, g := range m.Gateways.GetGateways() {
				onGateway(g)
			}
		}
	}
}

// welcome accepts a leader, and queues the report of all instances for it.
func (h *host) welcome(epoch *pb.Epoch) (*outbox[pb.AttachRequest], error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if epoch.GetNumber() < h.epoch.GetNumber() {
		return nil, fmt.Errorf("epoch %d is older than %d", epoch.GetNumber(), h.epoch.GetNumber())
	}
	h.epoch, h.toLeader = epoch, newOutbox[pb.AttachRequest]()
	report := &pb.HostReport{Full: true, Slots: slices.Sorted(maps.Keys(h.slots))}
	for _, inst := range h.slots {
		report.Instances = append(report.Instances, inst.report())
	}
	h.reportLocked(report)
	return h.toLeader, nil
}

func (h *host) detach() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.toLeader = nil
}

func (h *host) reportLocked(r *pb.HostReport) {
	if h.toLeader == nil {
		return
	}
	for _, instance := range r.GetInstances() {
		h.lastAnnounced = max(h.lastAnnounced, instance.GetId())
	}
	h.toLeader.add(&pb.AttachRequest{Message: &pb.AttachRequest_Report{Report: r}})
}

func (h *host) execute(cmd *pb.HostCommand) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if a := cmd.GetAssign(); a != nil {
		old := h.slots[a.GetSlot()]
		if old == nil || old.state == fleet.InstanceDraining || old.assignment.GetRevisionUid() != a.GetRevisionUid() || old.assignment.GetRestartGeneration() < a.GetRestartGeneration() {
			h.ports++
			h.startLocked(a, net.JoinHostPort(h.ip.String(), strconv.Itoa(20000+h.ports%12000)), 0)
		}
	}
	if s := cmd.GetStop(); s != nil {
		if inst := h.slots[s.GetSlot()]; inst != nil && (s.GetRevisionUid() == "" || s.GetRevisionUid() == inst.assignment.GetRevisionUid()) {
			h.stopLocked(inst)
		}
	}
	h.toLeader.add(&pb.AttachRequest{Message: &pb.AttachRequest_Result{Result: &pb.CommandResult{Id: cmd.GetId()}}})
}

// startLocked starts an instance in a slot, and removes the slot's previous one.
func (h *host) startLocked(a *pb.AssignCommand, address string, restarts int32) {
	inst := &instance{
		id: fleet.InstanceID(ulid.Make().String(), h.name, a.GetSlot(), a.GetRevisionUid()), address: address, host: h,
		service: h.region.services[a.GetService()], assignment: a, restarts: restarts, state: fleet.InstanceStarting,
	}
	report := &pb.HostReport{Instances: []*pb.InstanceReport{inst.report()}}
	if old := h.slots[a.GetSlot()]; old != nil {
		h.removeLocked(old)
		report.Removed = []string{old.id}
	}
	h.slots[a.GetSlot()] = inst
	h.region.instances.Store(inst.id, inst)
	h.reportLocked(report)
	h.afterLocked(inst, StartupTime, func() {
		inst.liveSince = time.Now()
		inst.listening.Store(true)
		if restarts > 0 && !h.region.isEvacuated(h.zone) {
			inst.service.track(inst, addition)
		}
		h.setStateLocked(inst, fleet.InstanceLive)
		for _, g := range h.gateways {
			g.offerLocked(inst, 0)
		}
	})
}

// afterLocked calls f with the lock held after a delay, unless inst changes state or is replaced first.
func (h *host) afterLocked(inst *instance, delay time.Duration, f func()) {
	state := inst.state
	time.AfterFunc(delay, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if inst.state == state && h.slots[inst.assignment.GetSlot()] == inst {
			f()
		}
	})
}

func (h *host) setStateLocked(inst *instance, state fleet.InstanceState) {
	inst.state = state
	h.reportLocked(&pb.HostReport{Instances: []*pb.InstanceReport{inst.report()}})
}

func (h *host) stopLocked(inst *instance) {
	if inst.state == fleet.InstanceDraining {
		return
	}
	for _, g := range h.gateways {
		g.out.add(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Terminating{Terminating: &pb.InstanceTerminating{Instance: inst.id}}})
	}
	h.setStateLocked(inst, fleet.InstanceDraining)
	h.afterLocked(inst, drainTime, func() {
		h.removeLocked(inst)
		h.reportLocked(&pb.HostReport{Removed: []string{inst.id}})
	})
}

func (h *host) removeLocked(inst *instance) {
	h.exitLocked(inst)
	h.region.instances.Delete(inst.id)
	delete(h.slots, inst.assignment.GetSlot())
}

func (h *host) exitLocked(inst *instance) {
	if inst.listening.Swap(false) {
		inst.service.untrack(inst.id, addition)
		for _, g := range h.gateways {
			g.exitedLocked(inst.id)
		}
	}
}

// fail gives inst a fault. It does nothing, and returns false, unless inst has been live for minAge and its
// zone is reachable.
func (h *host) fail(inst *instance, fault Fault, minAge time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if inst.state != fleet.InstanceLive || h.slots[inst.assignment.GetSlot()] != inst || time.Since(inst.liveSince) < minAge || h.region.zoneIsLost(h.zone) {
		return false
	}
	inst.service.track(inst, withdrawal)
	if fault != Exit {
		inst.isolated.Store(true)
		inst.fault.Store(int32(fault))
		return true
	}
	h.exitLocked(inst)
	h.setStateLocked(inst, fleet.InstanceExited)
	h.afterLocked(inst, restartDelay, func() { h.startLocked(inst.assignment, inst.address, inst.restarts+1) })
	return true
}

// isolate marks the host's instances as having been unreachable.
func (h *host) isolate() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, inst := range h.slots {
		inst.isolated.Store(true)
		inst.service.untrack(inst.id, addition)
	}
}

func (inst *instance) report() *pb.InstanceReport {
	a := inst.assignment
	r := &pb.InstanceReport{
		Id: inst.id, Slot: a.GetSlot(), Service: a.GetService(), Revision: a.GetRevision(), RevisionUid: a.GetRevisionUid(), Address: inst.address,
		State: string(inst.state), Pid: 1000, Restarts: inst.restarts, RestartGeneration: a.GetRestartGeneration(), AssignmentToken: a.GetAssignmentToken(),
	}
	switch inst.state {
	case fleet.InstanceLive:
		r.LiveFor = durationpb.New(time.Since(inst.liveSince))
	case fleet.InstanceExited:
		r.ExitStatus, r.Detail = "signal: killed", "signal: killed"
	}
	return r
}
