package engine

import "github.com/fairlead-platform/fairlead/internal/model/routing"

// Withdraw takes instances for terminating from now on: they leave the views at
// once, unless there is more to send than can be sent. Their host is told to
// stop them once callers have acknowledged it. Said again, it holds for longer.
func (p *Plane) Withdraw(service string, instances []string) {
	t := p.current()
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range instances {
		if t.inventory.Withdraw(service, id) {
			t.turning[service] = true
			t.hurry()
		}
	}
}

// MayPick are the callers who may still pick one of the instances by the views
// that they hold.
func (p *Plane) MayPick(service string, instances []string) routing.Pickers {
	if p.current() == nil { // and nobody is sent anything
		return routing.Pickers{Why: "the discovery plane, which has not begun yet"}
	}
	return p.cfg.Acks.MayPick(service, instances)
}
