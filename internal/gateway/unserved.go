package gateway

import (
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// minAbandonedWait is how long a client must have waited for its departure to count as a failed call.
const minAbandonedWait = 2 * time.Second

// unservedCalls counts the failed calls that appear in no instance's outcomes. Without them, a service that is empty or
// hangs would seem to have no errors. It is safe for concurrent use.
type unservedCalls struct {
	mu        sync.Mutex
	byService map[string]*pb.UnsentCalls
}

func (u *unservedCalls) add(s *service, count func(*pb.UnsentCalls)) {
	if s == nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.byService == nil {
		u.byService = map[string]*pb.UnsentCalls{}
	}
	if u.byService[s.name] == nil {
		u.byService[s.name] = &pb.UnsentCalls{Service: s.name}
	}
	count(u.byService[s.name])
}

func (u *unservedCalls) addUnroutable(s *service) {
	u.add(s, func(c *pb.UnsentCalls) { c.Unroutable++ })
}

func (u *unservedCalls) addAbandoned(s *service) {
	u.add(s, func(c *pb.UnsentCalls) { c.Abandoned++ })
}

// flush returns and resets the counts.
func (u *unservedCalls) flush() (all []*pb.UnsentCalls) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range u.byService {
		all = append(all, c)
	}
	clear(u.byService)
	return all
}

// countIfUnserved counts a request that no instance has answered, unless its client left early.
func (x *exchange) countIfUnserved(elapsed time.Duration) {
	switch {
	case x.purpose != forClient:
	case x.result.unroutable:
		x.g.unserved.addUnroutable(x.svc)
	case x.result.abandoned(elapsed):
		x.g.unserved.addAbandoned(x.svc)
	}
}

// abandoned reports whether a request was canceled after a long wait, for which no instance is charged.
func (r *result) abandoned(elapsed time.Duration) bool {
	return r.stalled && r.errorCode != "" && elapsed >= minAbandonedWait // a hedge may have answered it
}
