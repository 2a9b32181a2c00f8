package viewclient

import (
	"cmp"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/reconnect"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// Relays says whether the relays that the plane names are subscribed at.
type Relays int

const (
	// RelaysNever: at controls only.
	RelaysNever Relays = iota
	// RelaysFirst: at relays, and at a control where none can be reached.
	RelaysFirst
	// RelaysLast: at a relay where no control can be reached.
	RelaysLast
)

// doors are where one may subscribe beside Controls.
type doors struct {
	Relays []string      `json:"relays,omitempty"`
	Spread time.Duration `json:"spread,omitempty"`
}

const (
	mostRelays    = 1000
	longestSpread = time.Minute
)

// serverList chooses the servers to connect to, and persists the relays that they announce.
type serverList struct {
	cfg   *Config
	dirty chan struct{} // requests a call to keepDoors

	mu               sync.Mutex
	doors, keptDoors doors
	failed           map[string]bool // addresses that have failed since the last connection
}

// record notes whether a connection attempt to address was accepted.
func (l *serverList) record(address string, accepted bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed[address] = true; accepted {
		clear(l.failed)
	}
}

// relaysFailed reports whether the control plane should serve this client instead of redirecting it.
func (l *serverList) relaysFailed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	untried := slices.ContainsFunc(l.doors.Relays, func(relay string) bool { return !l.failed[relay] })
	return l.cfg.Relays == RelaysNever || len(l.doors.Relays) > 0 && !untried
}

// toldOf keeps where one may subscribe; none says nothing.
func (l *serverList) toldOf(p *pb.Doors) {
	if p == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.doors.Spread = min(max(0, p.GetSpread().AsDuration()), longestSpread)
	l.relaysLocked(p.GetRelays())
}

func (l *serverList) relaysLocked(relays []string) {
	if relays = relays[:min(len(relays), mostRelays)]; len(relays) > 0 {
		l.doors.Relays = slices.Clone(relays)
	}
	notify.Signal(l.dirty)
}

// sentAway is the refusal that the plane says, and keeps where to go instead.
func (l *serverList) sentAway(p *pb.FollowRefusal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.relaysLocked(p.GetOthers())
	r := reconnect.Rejection{Reason: p.GetReason(), Leader: p.GetLeader(), RetryAfter: min(max(0, p.GetRetry().AsDuration()), reconnect.MaxRetryAfter)}
	if l.cfg.Relays != RelaysNever {
		r.Alternatives = p.GetOthers()
	}
	return r
}

// redirectToLeader returns a redirect if address is a relay and Config.Leader names a leader.
func (l *serverList) redirectToLeader(address string) error {
	if l.cfg.Leader == nil {
		return nil
	}
	l.mu.Lock()
	isRelay := slices.Contains(l.doors.Relays, address)
	l.mu.Unlock()
	if !isRelay {
		return nil
	}
	if leader := l.cfg.Leader(); leader != "" {
		return reconnect.Rejection{Reason: "the control plane is reachable again", Leader: leader, Alternatives: []string{leader}}
	}
	return nil
}

// addresses to subscribe at, in order. Relays are ordered by a hash of this
// subscriber and each of them, so that subscribers are shared out among them.
func (l *serverList) addresses() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	relays := l.orderedLocked()
	switch l.cfg.Relays {
	case RelaysFirst:
		return append(relays, l.cfg.Controls...)
	case RelaysLast:
		return append(slices.Clone(l.cfg.Controls), relays...)
	}
	return l.cfg.Controls
}

func (l *serverList) orderedLocked() []string {
	weight := func(relay string) uint64 {
		x := fnv.New64a()
		_, _ = x.Write([]byte(l.cfg.Name + "\x00" + l.cfg.Session + "\x00" + relay)) // it never fails
		n := x.Sum64()
		n ^= n >> 33
		n *= 0xff51afd7ed558ccd
		return n ^ n>>33
	}
	out := slices.Clone(l.doors.Relays)
	slices.SortFunc(out, func(a, b string) int { return cmp.Compare(weight(a), weight(b)) })
	return slices.DeleteFunc(out, func(a string) bool { return slices.Contains(l.cfg.Controls, a) })
}

func (l *serverList) spread() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.doors.Spread
}

func (l *serverList) keepDoors() error {
	l.mu.Lock()
	now, kept := l.doors, l.keptDoors
	l.mu.Unlock()
	if now.Spread == kept.Spread && slices.Equal(now.Relays, kept.Relays) {
		return nil
	}
	err := doorsFile.Save(l.cfg.Folder+"/"+doorsName, now)
	if err == nil {
		l.mu.Lock()
		l.keptDoors = now
		l.mu.Unlock()
	}
	return err
}
