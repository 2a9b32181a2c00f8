package regionsim

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// cachedViews is the number of recent versions of a service that its subscribers share.
const cachedViews = 32

// service observes one service from its subscribers' side. To keep the simulator cheap, the first
// subscriber that receives a version decodes and checks it, and the others share the result.
type service struct {
	region        *Region
	name          string
	size          int
	subscriptions []*subscription

	mu      sync.Mutex
	recent  []*cachedView // oldest first
	newest  *cachedView
	pending map[changeKey]*change
}

// cachedView is a view whose digest has been verified.
type cachedView struct {
	*view.Service
	digest     string
	inRotation int
}

type changeKind int

const (
	withdrawal changeKind = iota
	addition
)

type changeKey struct {
	instance string
	kind     changeKind
}

// change follows an instance's exit or readiness until every subscriber has seen it.
type change struct {
	at       time.Time
	revision string
	seen     []bool // by subscription number
	waiting  int
}

// apply updates a subscription's view, and returns the new version.
func (s *service) apply(sub *subscription, c *pb.ViewChange, region string, epoch view.Epoch) (view.Version, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := sub.view.Load()
	if old == nil {
		old = &cachedView{}
	}
	next, err := s.decodeLocked(old, c, region, epoch)
	if err != nil {
		return view.Version{}, err
	}
	if old.Service != nil && isOlder(next.Version, old.Version) {
		return view.Version{}, s.region.violations.add(VersionDecreased, "%s went from version %s to %s", s.name, old.Version, next.Version)
	}
	if old.inRotation > 0 && next.inRotation == 0 {
		_ = s.region.violations.add(ServiceEmptied, "%s has no endpoint in rotation at version %s", s.name, next.Version)
	}
	sub.view.Store(next)
	if c.GetBaseCounter() == 0 {
		for key := range s.pending {
			e, _ := next.Endpoint(key.instance)
			s.observeLocked(sub, key.instance, e.Weight > 0)
		}
	} else if len(s.pending) > 0 {
		for _, e := range c.GetPut() {
			s.observeLocked(sub, e.GetId(), e.GetWeight() > 0)
		}
		for _, e := range c.GetRemoved() {
			s.observeLocked(sub, e.GetId(), false)
		}
	}
	return next.Version, nil
}

func isOlder(a, b view.Version) bool {
	return a.Epoch < b.Epoch || a.Epoch == b.Epoch && a.Counter < b.Counter
}

// decodeLocked returns the view that results from applying c to old.
func (s *service) decodeLocked(old *cachedView, c *pb.ViewChange, region string, epoch view.Epoch) (*cachedView, error) {
	if c.GetBaseCounter() != 0 && (old.Service == nil || old.Version.Epoch != c.GetBaseEpoch() || old.Version.Counter != c.GetBaseCounter()) {
		return nil, viewdiff.ErrBase
	}
	number := epoch.Number
	if c.GetEpoch() != nil {
		number = c.GetEpoch().GetNumber()
	}
	for _, v := range slices.Backward(s.recent) {
		if v.Version.Epoch == number && v.Version.Counter == c.GetCounter() {
			if v.digest != string(c.GetDigest()) {
				return nil, s.region.violations.add(DigestMismatch, "%s has two contents at version %s", s.name, v.Version)
			}
			return v, nil
		}
	}
	decoded, err := wire.Change(c, region, epoch)
	if err != nil {
		return nil, err
	}
	v, err := viewdiff.Apply(old.Service, decoded)
	if errors.Is(err, viewdiff.ErrDigest) {
		err = s.region.violations.add(DigestMismatch, "%s does not match its digest at version %s", s.name, decoded.To)
	}
	if err != nil {
		return nil, err
	}
	next := &cachedView{Service: v, digest: string(c.GetDigest()), inRotation: v.InRotation()}
	s.recent = append(slices.Delete(s.recent, 0, max(0, len(s.recent)+1-cachedViews)), next)
	if s.newest == nil || isOlder(s.newest.Version, v.Version) {
		s.newest = next
	}
	if old.Service != nil {
		s.checkWithdrawals(old.Service, v, &decoded)
	}
	return next, nil
}

// checkWithdrawals reports the healthy instances that c takes out of rotation other than by plan.
func (s *service) checkWithdrawals(old, next *view.Service, c *viewdiff.Change) {
	check := func(id string) {
		before, _ := old.Endpoint(id)
		after, _ := next.Endpoint(id)
		if before.Weight == 0 || after.Weight > 0 {
			return
		}
		if inst := s.region.instance(id); inst != nil && inst.listening.Load() && !inst.isolated.Load() && !s.region.isEvacuated(before.Zone) && hasTraffic(next, before.Revision) {
			_ = s.region.violations.add(FalseWithdrawal, "%s withdrew %s at version %s (verdict %q, reason %v)", s.name, id, next.Version, after.Verdict, after.RemovalReason)
		}
	}
	if c.Full() {
		for _, e := range old.Endpoints {
			check(e.ID)
		}
		return
	}
	for _, e := range c.Put {
		check(e.ID)
	}
	for _, r := range c.Removed {
		if r.Reason != view.RemovedByPlan {
			check(r.ID)
		}
	}
}

func hasTraffic(v *view.Service, revision string) bool {
	return len(v.Shares) == 0 && slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.Revision == revision }) ||
		slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Percent > 0 && slices.Contains(s.Revisions, revision) })
}

// track starts to time the propagation of a change. A withdrawal waits only for the subscribers that
// have the instance in rotation. s may be nil.
func (s *service) track(inst *instance, kind changeKind) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	id := inst.id
	c := &change{at: time.Now(), revision: inst.assignment.GetRevision(), seen: make([]bool, len(s.subscriptions))}
	var last *cachedView
	inRotation := false
	for i, sub := range s.subscriptions {
		if v := sub.view.Load(); v != nil && v != last {
			e, _ := v.Endpoint(id)
			last, inRotation = v, e.Weight > 0
		}
		if c.seen[i] = kind == withdrawal && !inRotation; !c.seen[i] {
			c.waiting++
		}
	}
	s.region.counters.changes.Add(1)
	if c.waiting > 0 {
		s.pending[changeKey{id, kind}] = c
	}
}

// dropReplacedLocked abandons the additions of a revision that a deploy has replaced meanwhile.
func (s *service) dropReplacedLocked() {
	maps.DeleteFunc(s.pending, func(key changeKey, c *change) bool {
		return key.kind == addition && s.newest != nil && !hasTraffic(s.newest.Service, c.revision)
	})
}

// untrack abandons a change that can no longer reach the subscribers. s may be nil.
func (s *service) untrack(id string, kind changeKind) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, changeKey{id, kind})
}

// observeLocked records that a subscriber has seen an instance enter or leave rotation.
func (s *service) observeLocked(sub *subscription, id string, inRotation bool) {
	key := changeKey{id, withdrawal}
	if inRotation {
		key.kind = addition
	}
	c := s.pending[key]
	if c == nil || sub.number == unobserved || c.seen[sub.number] {
		return
	}
	c.seen[sub.number] = true
	c.waiting--
	stragglers := len(c.seen) / 100
	s.region.latencies.record(key.kind, time.Since(c.at), c.waiting == stragglers)
	if c.waiting == 0 {
		delete(s.pending, key)
	}
}

// newestView returns the highest version that any subscriber has received, or nil.
func (s *service) newestView() *cachedView {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest
}
