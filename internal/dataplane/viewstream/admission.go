package viewstream

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// Doors are where one may subscribe, and how many there are known to be who do.
type Doors struct {
	// Relays that serve now, by address.
	Relays []string
	// Population is how many subscribers there are known to be in the region.
	Population int
	// Share is how many one door admits in ten seconds.
	Share int
	// Floor is the minimum admission rate of the region.
	Floor admission.Floor
}

// Equal says whether nothing is to be told anew.
func (d Doors) Equal(o Doors) bool {
	return d.Population == o.Population && d.Share == o.Share && d.Floor == o.Floor && slices.Equal(d.Relays, o.Relays)
}

// spread is the reconnect jitter: the time the region needs to admit one server's subscribers.
// It is capped at one window, beyond which servers assign retry times.
func (d Doors) spread() time.Duration {
	perServer := d.Population / max(1, len(d.Relays))
	return min(admission.Window, admission.TimeToAdmit(perServer, d.Floor.Limit(d.Population)))
}

func (d Doors) proto(role string) *pb.Doors {
	out := &pb.Doors{Relays: d.Relays}
	if !roleFirst(role) {
		out.Spread = durationpb.New(d.spread())
	}
	if role == acks.RoleRelay {
		out.Population, out.Share, out.Floor = uint32(d.Population), uint32(d.Share), uint32(d.Floor)
	}
	return out
}

// Admission limits the rate of new streams. On the leader it also counts the region's subscribers
// and divides the rate among the relays.
type Admission struct {
	index   *index
	acks    *acks.Tracker
	atRelay bool
	floor   admission.Floor
	gate    gate

	// Guarded by index.mu.
	relays     map[string]*subscriber // connected relays that have reported their state, by name
	population admission.Population
	sentSpread time.Duration // the jitter last sent to all subscribers
}

// gate lets subscribers in. It has a lock of its own: who is refused waits for
// nobody.
type gate struct {
	sync.Mutex
	rule        *admission.Gate // nil lets everyone in
	in, refused [2]uint64       // by class
}

// SetDoors says what is told of doors, where it is not counted here: a relay is
// told it. Its share is kept from now on.
func (a *Admission) SetDoors(d Doors) {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	a.doorsLocked(d)
}

// Doors is what is told of them.
func (a *Admission) Doors() Doors {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	return a.index.doors
}

// Remember restores the previous leader's [Admission.Population] and [acks.Tracker.SessionCounts].
func (a *Admission) Remember(population int, sessions map[string]int) {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	a.population = admission.Remembered(population, a.acks.Now())
	a.countLocked()
	a.acks.Inherit(a.population.Known(), sessions)
}

// Counts are how many were let in and how many were told to come back, by
// class.
func (a *Admission) Counts() (in, refused [2]uint64) {
	a.gate.Lock()
	defer a.gate.Unlock()
	return a.gate.in, a.gate.refused
}

// minBroadcastSpread is the jitter below which changes are not worth a message to every subscriber.
const minBroadcastSpread = 250 * time.Millisecond

func (a *Admission) doorsLocked(d Doors) {
	a.gate.Lock()
	if a.gate.rule != nil && d.Share > 0 {
		a.gate.rule.SetLimit(d.Share)
	}
	a.gate.Unlock()
	if d.Equal(a.index.doors) {
		return
	}
	// Compare with the last broadcast, so that gradual growth also reaches early subscribers.
	spread := max(d.spread(), minBroadcastSpread)
	all := !slices.Equal(d.Relays, a.index.doors.Relays) || spread > 2*a.sentSpread || 2*spread < a.sentSpread
	if all {
		a.sentSpread = spread
	}
	a.index.doors = d
	a.acks.SetReadmission(d.Share*max(1, len(d.Relays)-1), d.spread()) // assume one relay is down
	for _, sub := range a.index.subscribers {
		if sub.open && (all || sub.IsRelay()) {
			sub.doors = true
			sub.stir()
		}
	}
}

// countLocked works out the doors from who is connected, where that is for this
// server to do.
func (a *Admission) countLocked() {
	if a.atRelay {
		return
	}
	d := Doors{Floor: a.floor}
	doors := 1
	for _, sub := range a.relays {
		if doors++; sub.state.GetAddress() != "" {
			d.Relays = append(d.Relays, sub.state.GetAddress())
		}
	}
	slices.Sort(d.Relays)
	a.population.See(a.acks.Now(), a.connectedLocked())
	d.Population = a.population.Known()
	if grown := d.Population - a.index.doors.Population; grown >= 0 && grown < a.index.doors.Population/20 {
		d.Population = a.index.doors.Population // a small change is not told each time
	}
	d.Share = d.Floor.Share(d.Population, doors)
	a.doorsLocked(d)
}

// connectedLocked is how many subscribers there are, at relays in their place.
func (a *Admission) connectedLocked() int {
	n := a.index.open - a.index.relaysOpen
	for _, sub := range a.relays {
		n += int(min(sub.state.GetSubscribers(), mostAtRelay))
	}
	return n
}

// Population is how many subscribers there are known to be.
func (a *Admission) Population() int {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	a.countLocked()
	return a.population.Known()
}

// stateLocked takes what a relay says of itself.
func (a *Admission) stateLocked(sub *subscriber, m *pb.RelayState) {
	sub.state = m
	a.relays[sub.Name] = sub
	a.countLocked()
}

// roleFirst says who is let in first, by certificate.
func roleFirst(role string) bool {
	return role == "gateway" || role == "host" || role == acks.RoleRelay
}

// admit lets a subscriber in, or says when it is to come back. It comes before
// anything that costs.
func (a *Admission) admit(role string, hello *pb.SubscribeHello) error {
	c := admission.Rest
	if roleFirst(role) || hello.GetHoldsNothing() {
		c = admission.First
	}
	a.gate.Lock()
	defer a.gate.Unlock()
	if a.gate.rule == nil {
		return nil
	}
	in, retry := a.gate.rule.Ask(a.acks.Now(), c)
	if in {
		a.gate.in[c]++
		return nil
	}
	a.gate.refused[c]++
	if role == acks.RoleRelay || c == admission.Rest { // it, or its subscribers, may be using cached views
		// Clients add up to a tenth as jitter, and may then have to find another server.
		a.acks.Defer(retry + retry/10 + routing.Grace + admission.Window)
	}
	st := status.Newf(codes.ResourceExhausted, "more subscribers come at once than %d in %s: come back after %s", a.gate.rule.Limit(), admission.Window, retry.Round(time.Millisecond))
	with, err := st.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(retry)})
	if err != nil {
		return st.Err()
	}
	return with.Err()
}

func (d Doors) String() string {
	return fmt.Sprintf("%d relays, %d subscribers known, %d admitted in %s", len(d.Relays), d.Population, d.Share, admission.Window)
}
