package relay

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

var _ viewclient.Passer = (*Relay)(nil)

// state is what control was told on the present stream.
type state struct {
	relay   *pb.RelayState
	tallies map[string]*pb.ServiceTally // :: service → what was told of it

	deferredUntil time.Time
}

// Welcomed begins the epoch for subscribers too.
func (r *Relay) Welcomed(e view.Epoch, region string) {
	r.server.SetRegion(region)
	r.server.Views.Begin(e)
}

// Told passes a view on.
func (r *Relay) Told(v *view.Service, c viewdiff.Change) { r.publish(v, c.Nature) }

func (r *Relay) publish(v *view.Service, n viewdiff.ChangeKind) {
	r.fan.see(v)
	r.server.Views.Publish(v, n)
}

// Heard takes what control says beside views.
func (r *Relay) Heard(m *pb.SubscribeResponse) {
	switch m := m.GetMessage().(type) {
	case *pb.SubscribeResponse_Doors:
		r.doors(m.Doors)
	case *pb.SubscribeResponse_Welcome:
		r.doors(m.Welcome.GetDoors())
	case *pb.SubscribeResponse_RosterWanted:
		r.mu.Lock()
		if len(r.rosters) < mostAsked {
			r.rosters = append(r.rosters, m.RosterWanted)
		}
		r.mu.Unlock()
		notify.Signal(r.say)
	}
}

// mostAsked rosters wait to be answered.
const mostAsked = 64

func (r *Relay) doors(p *pb.Doors) {
	if p.GetShare() == 0 {
		return
	}
	d := viewstream.Doors{Relays: p.GetRelays(), Population: int(p.GetPopulation()), Share: int(p.GetShare()), Floor: admission.Floor(p.GetFloor())}
	if d.Equal(r.server.Admission.Doors()) {
		return
	}
	r.server.Admission.SetDoors(d)
	r.keepDoors(d)
}

// Beside forwards subscribers' outcome reports to control.
func (r *Relay) Beside(ctx context.Context, conn grpc.ClientConnInterface) {
	r.fan.send(ctx, conn)
}

// Ready is signalled when there may be something to tell control.
func (r *Relay) Ready() <-chan struct{} { return r.say }

// Next is what control is told next; nil is nothing.
func (r *Relay) Next(first bool) (m *pb.SubscribeRequest) {
	defer func() {
		if m != nil {
			notify.Signal(r.say) // there may be more
		}
	}()
	wanted, draining := r.takeRoster(first)
	if first {
		r.told, r.tallied = state{tallies: map[string]*pb.ServiceTally{}}, time.Time{}
		r.server.Acks.ResetReports()
	}
	if wanted != nil {
		return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Roster{Roster: r.server.Inspector.Roster(wanted)}}
	}
	now := &pb.RelayState{Address: r.cfg.Address, Subscribers: uint32(r.server.Connected())}
	if draining {
		now.Address = ""
	}
	if r.told.relay == nil || !proto.Equal(r.told.relay, now) {
		r.told.relay = now
		return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Relay{Relay: now}}
	}
	return r.tally()
}

// takeRoster is the next one that is asked for; those of another stream are
// nobody's.
func (r *Relay) takeRoster(first bool) (wanted *pb.RosterWanted, draining bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if first {
		r.rosters = nil
	}
	if len(r.rosters) > 0 {
		wanted, r.rosters = r.rosters[0], r.rosters[1:]
	}
	return wanted, r.draining
}

// tally says how far subscribers are, where that is otherwise than control was
// told.
func (r *Relay) tally() *pb.SubscribeRequest {
	now := r.cfg.Clock()
	if now.Sub(r.tallied) < ticks {
		return nil
	}
	r.tallied = now
	m := &pb.RelayTally{}
	for _, t := range r.server.Inspector.Tallies() {
		before := cmp.Or(r.told.tallies[t.GetService()], &pb.ServiceTally{Service: t.GetService()})
		if proto.Equal(before, t) {
			continue
		}
		// Session changes are not retained, so a tally that has any is always sent.
		r.told.tallies[t.GetService()] = &pb.ServiceTally{
			Service: t.GetService(), Subscribers: t.GetSubscribers(), Versions: t.GetVersions(), Refused: t.GetRefused(),
		}
		m.Services = append(m.Services, t)
	}
	if until := r.server.Acks.DeferredUntil(); until.After(now) && until.After(r.told.deferredUntil) {
		r.told.deferredUntil, m.DeferredFor = until, durationpb.New(until.Sub(now))
	}
	if len(m.Services) == 0 && m.DeferredFor == nil {
		return nil
	}
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Tally{Tally: m}}
}
