package controller

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

// An order is repeated, because a user can change the Deployment at any time. That is urgent only during a pause,
// which keeps Kubernetes from acting on the change.
const pausedRepeat, usualRepeat = time.Second, 5 * time.Second

// steering delivers orders to Deployments in the background. A pause always ends: an order that is dropped becomes
// one to proceed.
type steering struct {
	steer    func(context.Context, podtemplate.Order) (podtemplate.Control, error)
	answered chan struct{}
	running  sync.WaitGroup

	mu         sync.Mutex
	deliveries map[deliveryKey]*delivery
}

type deliveryKey struct {
	podtemplate.Ref
	hash string
}

func keyOfOrder(o podtemplate.Order) deliveryKey {
	return deliveryKey{o.Ref, podtemplate.Hash(o.Revision)}
}

// delivery is the state of the orders about one rollout.
type delivery struct {
	sent     podtemplate.Order
	inFlight bool
	endedAt  time.Time // zero before the first answer
	control  podtemplate.Control
}

// isDone reports whether nothing more needs to be done for an order.
func (d *delivery) isDone(o podtemplate.Order) bool {
	succeeded := !d.inFlight && !d.endedAt.IsZero() && d.control.Problem == ""
	return succeeded && o == d.sent && o.Action == podtemplate.Proceed
}

func (d *delivery) isDue(o podtemplate.Order) bool {
	switch {
	case d.inFlight, d.isDone(o):
		return false
	case o != d.sent:
		return true
	case d.control.Paused:
		return time.Since(d.endedAt) >= pausedRepeat
	}
	return time.Since(d.endedAt) >= usualRepeat
}

func newSteering(steer func(context.Context, podtemplate.Order) (podtemplate.Control, error)) *steering {
	return &steering{steer: steer, answered: make(chan struct{}, 1), deliveries: map[deliveryKey]*delivery{}}
}

func (s *steering) wait() { s.running.Wait() }

// pursue replaces the orders, and sends those that are due.
func (s *steering) pursue(ctx context.Context, orders []podtemplate.Order) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wanted := map[deliveryKey]podtemplate.Order{}
	for _, o := range orders {
		if other, exists := wanted[keyOfOrder(o)]; !exists || o.Action > other.Action {
			wanted[keyOfOrder(o)] = o
		}
	}
	for key, d := range s.deliveries {
		if _, kept := wanted[key]; kept {
			continue
		}
		last := d.sent
		if last.Action = podtemplate.Proceed; d.isDone(last) {
			delete(s.deliveries, key)
		} else {
			wanted[key] = last
		}
	}
	for key, o := range wanted {
		d := cmp.Or(s.deliveries[key], &delivery{})
		if s.deliveries[key] = d; d.isDue(o) {
			d.sent, d.inFlight = o, true
			s.running.Go(func() { s.deliver(ctx, d, o) })
		}
	}
}

func (s *steering) deliver(ctx context.Context, d *delivery, o podtemplate.Order) {
	control, err := s.steer(ctx, o)
	if err != nil {
		control.Problem = err.Error()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	control.Undone = control.Undone || d.control.Undone && o.Action != podtemplate.Hold
	d.control, d.inFlight, d.endedAt = control, false, time.Now()
	notify.Signal(s.answered)
}

// control sums up the answers to a rollout's orders. Until there are some, it returns the previous sum.
func (s *steering) control(orders []podtemplate.Order, previous podtemplate.Control) podtemplate.Control {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := podtemplate.Control{Undone: previous.Undone}
	for _, o := range orders {
		d := s.deliveries[keyOfOrder(o)]
		if d == nil || d.endedAt.IsZero() {
			return previous
		}
		sum.Allowed = sum.Allowed || d.control.Allowed
		sum.Paused = sum.Paused || d.control.Paused
		sum.Undone = sum.Undone || d.control.Undone && d.sent.Action != podtemplate.Hold
		sum.Problem = cmp.Or(sum.Problem, d.control.Problem)
	}
	return sum
}
