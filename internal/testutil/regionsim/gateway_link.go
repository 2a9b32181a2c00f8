package regionsim

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// gatewayLink offers a host's instances to a gateway. It grants the gateway all credits, and never
// recalls them, so it is faithful only in a region with one gateway.
type gatewayLink struct {
	host *host
	name string
	out  *outbox[pb.ExchangeRequest] // guarded by host.mu
}

// addGateway returns a new link, or nil if the host already has one to that gateway.
func (h *host) addGateway(name string) *gatewayLink {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.gateways[name] != nil {
		return nil
	}
	h.gateways[name] = &gatewayLink{host: h, name: name}
	return h.gateways[name]
}

func (g *gatewayLink) run(ctx context.Context, address string) {
	h := g.host
	d := dialer{creds: identity.NamedClientCredentials(h.keys, identity.Gateway, g.name), source: h.ip, errors: &h.region.disconnects.gateway}
	d.reconnect(ctx, loopOver(address), g.exchange)
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.gateways, g.name)
}

func (g *gatewayLink) exchange(ctx context.Context, conn *grpc.ClientConn, idle *time.Timer) error {
	h := g.host
	stream, err := pb.NewCreditServiceClient(conn).Exchange(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Hello{Hello: &pb.CreditHello{Host: h.name, Zone: h.zone, Session: h.name}}}) // Recv returns the error
	m, err := stream.Recv()
	if err != nil {
		return err
	}
	idle.Stop()
	out := g.open(m.GetWelcome())
	defer g.close()
	go out.run(ctx, stream.Send, nil)
	for err == nil {
		err = stream.RecvMsg(m)
	}
	return err
}

// open queues the offers with which a stream starts.
func (g *gatewayLink) open(w *pb.CreditWelcome) *outbox[pb.ExchangeRequest] {
	g.host.mu.Lock()
	defer g.host.mu.Unlock()
	g.out = newOutbox[pb.ExchangeRequest]()
	owned := map[string]int32{}
	for _, b := range w.GetBalances() {
		owned[b.GetInstance()] += b.GetCredits()
	}
	for _, inst := range g.host.slots {
		if inst.listening.Load() {
			g.offerLocked(inst, owned[inst.id])
			delete(owned, inst.id)
		}
	}
	for id := range owned {
		g.exitedLocked(id)
	}
	g.out.add(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Synced{Synced: &pb.Synced{}}})
	return g.out
}

func (g *gatewayLink) close() {
	g.host.mu.Lock()
	defer g.host.mu.Unlock()
	g.out = nil
}

// offerLocked grants the credits of inst that the gateway does not own yet.
func (g *gatewayLink) offerLocked(inst *instance, owned int32) {
	a := inst.assignment
	g.out.add(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{
		Instance: inst.id, Service: a.GetService(), Revision: a.GetRevision(), RevisionUid: a.GetRevisionUid(), Group: a.GetGroup(), Slot: a.GetSlot(),
		Address: inst.address, Grant: cmp.Or(a.GetTemplate().GetConcurrency(), 1) - owned, AssignmentToken: a.GetAssignmentToken(),
		Protocol: a.GetTemplate().GetProtocol(),
	}}})
}

func (g *gatewayLink) exitedLocked(id string) {
	g.out.add(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Exited{Exited: &pb.InstanceExited{Instance: id}}})
}
