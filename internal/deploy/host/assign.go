package host

import (
	"hash/maphash"
	"reflect"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// stripe orders what is written of one slot.
func (sv *supervisor) stripe(slot string) *sync.Mutex {
	return &sv.stripes[maphash.String(sv.seed, slot)%uint64(len(sv.stripes))]
}

// assign puts a slot on disk and has it kept running.
func (sv *supervisor) assign(a service.Assignment) error {
	if !statedir.SafeName.MatchString(a.Slot) || a.Service == "" || a.Revision == "" {
		return errcode.New(errcode.Invalid, "", "cannot assign slot %q of revision %q: a name is missing or unsafe", a.Slot, a.Revision)
	}
	lock := sv.stripe(a.Slot)
	lock.Lock()
	defer lock.Unlock()
	next, stands, err := sv.nextRecord(a)
	if err != nil || stands {
		return err
	}
	if err := sv.dir.Write(slotFile(a.Slot), next); err != nil {
		return err
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	s := sv.slots[a.Slot]
	if s == nil {
		s = newSlot(next)
		sv.slots[a.Slot] = s
		if sv.running && !sv.closing {
			sv.keepers.Go(func() { sv.keep(s) })
		}
		return nil
	}
	if next.Restarts == 0 {
		s.backoff, s.notBefore = 0, time.Time{}
	}
	next.Restarts = min(next.Restarts, s.rec.Restarts)
	s.rec = next
	for _, in := range s.instances {
		sv.renewTokenLocked(in, next.Assignment)
	}
	s.stir()
	return nil
}

// nextRecord is what a slot's record becomes; stands says that it is so already,
// which a lower round is too. Rounds of another life of the slot's name say
// nothing: its processes are replaced.
func (sv *supervisor) nextRecord(a service.Assignment) (next slotRecord, stands bool, err error) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.closing {
		return next, false, errcode.New(errcode.Unavailable, "", "host %q shuts down", sv.cfg.Name)
	}
	next = slotRecord{Assignment: a}
	s := sv.slots[a.Slot]
	if s == nil || s.rec.Stop != nil || !sameLife(a, s.rec.Assignment) {
		return next, false, nil
	}
	if a.Round < s.rec.Assignment.Round && a.Token != s.rec.Assignment.Token {
		next = s.rec
		next.Assignment.Token = a.Token
		return next, false, nil
	}
	if a.Round < s.rec.Assignment.Round || equalAssignments(a, s.rec.Assignment) {
		return next, true, nil
	}
	next.Port = s.rec.Port
	if a.Round == s.rec.Assignment.Round {
		next.Restarts = s.rec.Restarts
	}
	return next, false, nil
}

// stop puts the end of a slot on disk. Of an unknown slot it is done already,
// as it is of one that another life of its name has.
func (sv *supervisor) stop(st service.Stop) error {
	lock := sv.stripe(st.Slot)
	lock.Lock()
	defer lock.Unlock()
	sv.mu.Lock()
	s := sv.slots[st.Slot]
	if s == nil || s.rec.Stop != nil || st.Minted != s.rec.Assignment.Minted {
		sv.mu.Unlock()
		return nil
	}
	next := s.rec
	sv.mu.Unlock()
	next.Stop = &st
	if err := sv.dir.Write(slotFile(st.Slot), next); err != nil {
		return err
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	s.rec.Stop = &st
	s.stir()
	return nil
}

// sameLife says that two assignments of a slot are of one life of its name.
func sameLife(a, b service.Assignment) bool { return a.Minted == b.Minted }

func equalAssignments(a, b service.Assignment) bool {
	return reflect.DeepEqual(normal(a), normal(b))
}

// normal gives empty lists and maps one form: on disk and on the wire they are left out.
func normal(a service.Assignment) service.Assignment {
	if len(a.Template.Command) == 0 {
		a.Template.Command = nil
	}
	if len(a.Template.Env) == 0 {
		a.Template.Env = nil
	}
	return a
}
