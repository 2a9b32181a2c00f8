package engine

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

const (
	// relistEvery is after how many ticks an answer that did not change counts
	// as another one.
	relistEvery = 10
	// fresh is how old a host's last word may be and still be its word now: it
	// beats each second.
	fresh = 3 * time.Second
	// linger is for how many ticks an instance that is gone is shown.
	linger = 2
)

// hosts takes in what the hosts say: which instances there are, and how each
// is by their word.
func (t *term) hosts() {
	now := t.eval.Now() + 1
	states := t.hostStates()
	listed := make(hostListings, len(states))
	for _, h := range states {
		listed[h.Name] = h.Instances
		t.applyHost(h, now)
	}
	t.endExcluded()
	t.forgetEnded(listed, now)
	t.dropped()
}

// answered is an answer that a host gave, and the tick at which it counted.
type answered struct {
	number uint64
	at     int64
}

// another says whether a host's answer counts as another one than before: it is
// one, or the host is there and has stood by it for long enough.
func (t *term) another(h workload.HostState, now int64) bool {
	was, known := t.answers[h.Name]
	if known && was.number == h.Answers && (!h.Connected || now-was.at < relistEvery) {
		return false
	}
	t.answers[h.Name] = answered{h.Answers, now}
	return true
}

// sync takes one host's listing.
func (t *term) sync(h workload.HostState, now int64) {
	l := registry.Listing{Source: registry.Host, Host: h.Name, Again: !t.another(h, now)}
	for _, i := range h.Instances {
		x, known := t.reg.Get(i.ID)
		if !known && i.State == workload.InstanceExited {
			continue // it ended before it was ever seen
		}
		if known && x.Host != h.Name {
			continue // it is another's: nobody reports on others
		}
		if !known && slices.Contains(t.lead.Leaving(i.Service), i.Slot) {
			t.leaving[i.ID] = now // told of late: an order to stop it may be on its way
		}
		delete(t.unconfirmed, i.ID)
		l.Rows = append(l.Rows, t.row(h, i))
	}
	s := t.reg.Sync(l, func(x registry.Instance) bool { return x.Terminating || t.unconfirmed[x.ID] || tells(h, x) })
	for _, x := range append(s.Changed, s.Gone...) {
		t.enter(x)
	}
	t.heldDrops += uint64(len(s.Held))
	for _, x := range s.Held {
		t.held[x.Service] = true
		t.log.Warn("a host no longer lists an instance, and does not say why: held until another answer confirms it", "host", h.Name, "service", x.Service, "instance", x.ID)
	}
}

// tells says whether a host tells why it lists an instance no more: it told its
// end, it left with nothing running, or another process runs in the slot.
func tells(h workload.HostState, x registry.Instance) bool {
	_, ended := slices.BinarySearch(h.Ended, x.ID)
	return ended || h.Left || slices.ContainsFunc(h.Instances, func(i workload.Instance) bool {
		return x.Slot != "" && i.Slot == x.Slot && i.Service == x.Service && i.State != workload.InstanceExited
	})
}

func (t *term) row(h workload.HostState, i workload.Instance) registry.Instance {
	return registry.Instance{
		ID: i.ID, Handle: t.handles[i.ID], Service: i.Service, Revision: i.Revision, Slot: i.Slot,
		Host: h.Name, Zone: h.Zone, Address: i.Address, Source: registry.Host,
		Listening:   i.State == workload.InstanceLive,
		Terminating: i.State == workload.InstanceDraining || t.leaves(i.ID) || t.revoked(i),
		Gone:        i.State == workload.InstanceExited,
	}
}

// enter has the evaluator and the ingest know a row.
func (t *term) enter(x registry.Instance) {
	if !t.known[x.Service] {
		t.contract(x.Service)
	}
	if !x.Gone {
		delete(t.ended, x.ID)
	}
	delete(t.hostCache, x.Host)
	t.handles[x.ID] = x.Handle
	t.eval.Enter(x, nil)
	t.know(x)
	t.records.stage(x)
}

func (t *term) knowAll(name string) {
	for _, x := range t.reg.Of(name) {
		t.know(x)
		delete(t.hostCache, x.Host) // self-reports depend on the contract
	}
}

// takeEnded takes in which instances ended since the last second, by their hosts'
// word.
func (t *term) takeEnded() (out []Record) {
	at := t.p.cfg.Now().UTC()
	for _, h := range t.hostStates() {
		if t.cached(h) != nil {
			continue
		}
		delete(t.hostCache, h.Name)
		for _, i := range h.Instances {
			row, known := t.reg.Get(i.ID)
			if i.State != workload.InstanceExited || !known || row.Gone || row.Host != h.Name {
				continue
			}
			row.Gone, row.Listening = true, false
			x, judged := t.eval.End(row)
			if !judged {
				continue
			}
			row, _ = t.reg.Put(row)
			t.know(row)
			t.records.stage(row)
			out = append(out, t.record(x, at)...)
		}
	}
	return out
}

// endExcluded marks the instances of revoked and retired hosts as gone.
func (t *term) endExcluded() {
	for _, host := range t.reg.Hosts() {
		if !t.lead.Excluded(host) {
			continue
		}
		delete(t.hostCache, host)
		for _, x := range t.reg.OnHost(host) {
			if !x.Gone {
				x.Gone = true
				t.reg.Put(x)
				t.enter(x)
			}
		}
	}
}

// forgetEnded removes instances that are gone and that their host no longer reports.
func (t *term) forgetEnded(listed hostListings, now int64) {
	t.stay(now)
	for _, x := range t.reg.Gone() {
		if listed.contains(x.Host, x.ID) {
			delete(t.ended, x.ID)
			continue
		}
		switch since, is := t.ended[x.ID]; {
		case !is:
			t.ended[x.ID] = now
		case now-since >= linger:
			t.reg.Remove(x.ID)
			t.records.unstage(x.ID)
			t.eval.Leave(x.Handle)
			t.ingest.Forget(x.Handle)
			t.unfollow(x.ID)
			delete(t.ended, x.ID)
			delete(t.handles, x.ID)
			delete(t.words, x.ID)
			delete(t.details, x.ID)
		}
	}
}

// living says whether the instance is known.
func (t *term) living(instance string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, known := t.reg.Get(instance)
	return known
}
