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

// AdmissionParams holds a region's relay list and its rate limits for new subscriber connections.
type AdmissionParams struct {
	// Relays lists the addresses of the available relays.
	Relays []string
	// Population is the estimated number of subscribers in the region.
	Population int
	// Share is the number of subscribers that each server admits per admission.Window.
	Share int
	// Floor is the minimum admission rate of the region.
	Floor admission.Floor
}

// Equal reports whether p and o are the same.
func (p AdmissionParams) Equal(o AdmissionParams) bool {
	return p.Population == o.Population && p.Share == o.Share && p.Floor == o.Floor && slices.Equal(p.Relays, o.Relays)
}

// spread returns the longest random delay that clients should add before reconnecting: the time that
// the region needs to admit one server's subscribers, capped at admission.Window.
func (p AdmissionParams) spread() time.Duration {
	perServer := p.Population / max(1, len(p.Relays))
	return min(admission.Window, admission.TimeToAdmit(perServer, p.Floor.Limit(p.Population)))
}

func (p AdmissionParams) proto(role string) *pb.AdmissionParams {
	out := &pb.AdmissionParams{Relays: p.Relays}
	if !isPriorityRole(role) {
		out.Spread = durationpb.New(p.spread())
	}
	if role == acks.RoleRelay {
		out.Population, out.Share, out.Floor = uint32(p.Population), uint32(p.Share), uint32(p.Floor)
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

// gate rate-limits new streams. It has its own lock, so rejections do not slow down open streams.
type gate struct {
	sync.Mutex
	limiter            *admission.Gate // nil means unlimited
	admitted, rejected [2]uint64       // by class
}

// SetParams applies the relay list and connection rate limits that a relay got from the leader.
func (a *Admission) SetParams(d AdmissionParams) {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	a.setParamsLocked(d)
}

// Params returns the current relay list and connection rate limits.
func (a *Admission) Params() AdmissionParams {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	return a.index.params
}

// Restore adopts the previous leader's subscriber counts: the region's total, and those by service.
func (a *Admission) Restore(population int, sessions map[string]int) {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	a.population = admission.RestorePopulation(population, a.acks.Now())
	a.recomputeLocked()
	a.acks.Inherit(a.population.Size(), sessions)
}

// Counts returns the number of admitted and rejected streams, indexed by admission.Class.
func (a *Admission) Counts() (admitted, rejected [2]uint64) {
	a.gate.Lock()
	defer a.gate.Unlock()
	return a.gate.admitted, a.gate.rejected
}

// minBroadcastSpread is the smallest reconnect jitter (spread) worth announcing to all clients.
const minBroadcastSpread = 250 * time.Millisecond

func (a *Admission) setParamsLocked(d AdmissionParams) {
	a.gate.Lock()
	if a.gate.limiter != nil && d.Share > 0 {
		a.gate.limiter.SetLimit(d.Share)
	}
	a.gate.Unlock()
	if d.Equal(a.index.params) {
		return
	}
	// Compare with the last broadcast, so that gradual growth also reaches early subscribers.
	spread := max(d.spread(), minBroadcastSpread)
	all := !slices.Equal(d.Relays, a.index.params.Relays) || spread > 2*a.sentSpread || 2*spread < a.sentSpread
	if all {
		a.sentSpread = spread
	}
	a.index.params = d
	a.acks.SetReadmission(d.Share*max(1, len(d.Relays)-1), d.spread()) // assume one relay is down
	for _, sub := range a.index.subscribers {
		if sub.open && (all || sub.IsRelay()) {
			sub.paramsChanged = true
			sub.wakeSender()
		}
	}
}

// recomputeLocked updates the relay list and admission rate from the connected subscribers and
// relays. It does nothing on a relay.
func (a *Admission) recomputeLocked() {
	if a.atRelay {
		return
	}
	d := AdmissionParams{Floor: a.floor}
	servers := 1
	for _, sub := range a.relays {
		if servers++; sub.state.GetAddress() != "" {
			d.Relays = append(d.Relays, sub.state.GetAddress())
		}
	}
	slices.Sort(d.Relays)
	a.population.Observe(a.acks.Now(), a.connectedLocked())
	d.Population = a.population.Size()
	if grown := d.Population - a.index.params.Population; grown >= 0 && grown < a.index.params.Population/20 {
		d.Population = a.index.params.Population // do not broadcast small increases
	}
	d.Share = d.Floor.Share(d.Population, servers)
	a.setParamsLocked(d)
}

// connectedLocked counts direct subscribers and those of relays, but not the relays themselves.
func (a *Admission) connectedLocked() int {
	n := a.index.open - a.index.relaysOpen
	for _, sub := range a.relays {
		n += int(min(sub.state.GetSubscribers(), maxRelaySubscribers))
	}
	return n
}

// Population returns the estimated number of subscribers in the region.
func (a *Admission) Population() int {
	a.index.mu.Lock()
	defer a.index.mu.Unlock()
	a.recomputeLocked()
	return a.population.Size()
}

// setRelayStateLocked records a relay's address and subscriber count.
func (a *Admission) setRelayStateLocked(sub *subscriber, m *pb.RelayState) {
	sub.state = m
	a.relays[sub.Name] = sub
	a.recomputeLocked()
}

// isPriorityRole reports whether a role is always admitted with high priority.
func isPriorityRole(role string) bool {
	return role == "gateway" || role == "host" || role == acks.RoleRelay
}

// admit applies the rate limit to a new stream, and returns ResourceExhausted with a retry delay if
// it is exceeded. Call it before any expensive work.
func (a *Admission) admit(role string, hello *pb.SubscribeHello) error {
	c := admission.LowPriority
	if isPriorityRole(role) || hello.GetCacheEmpty() {
		c = admission.HighPriority
	}
	a.gate.Lock()
	defer a.gate.Unlock()
	if a.gate.limiter == nil {
		return nil
	}
	admitted, retry := a.gate.limiter.Admit(a.acks.Now(), c)
	if admitted {
		a.gate.admitted[c]++
		return nil
	}
	a.gate.rejected[c]++
	if role == acks.RoleRelay || c == admission.LowPriority { // it, or its subscribers, may be using cached views
		// Clients add up to a tenth as jitter, and may then have to find another server.
		a.acks.Defer(retry + retry/10 + routing.Grace + admission.Window)
	}
	st := status.Newf(codes.ResourceExhausted, "too many subscribers are connecting (limit %d per %s); retry after %s", a.gate.limiter.Limit(), admission.Window, retry.Round(time.Millisecond))
	with, err := st.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(retry)})
	if err != nil {
		return st.Err()
	}
	return with.Err()
}

func (p AdmissionParams) String() string {
	return fmt.Sprintf("%d relays, %d subscribers, %d admissions per %s", len(p.Relays), p.Population, p.Share, admission.Window)
}
