package host

import (
	"errors"
	"maps"
	"slices"
)

// slotTokens lets a CA rotation replace the assignment tokens of a supervisor's slots and instances.
type slotTokens struct{ sv *supervisor }

func (t slotTokens) Tokens() []string {
	t.sv.mu.Lock()
	defer t.sv.mu.Unlock()
	tokens := map[string]bool{}
	for _, s := range t.sv.slots {
		tokens[s.rec.Assignment.Token] = true
		for _, inst := range s.instances {
			tokens[inst.assignmentToken()] = true
		}
	}
	return slices.Collect(maps.Keys(tokens))
}

func (t slotTokens) ReplaceTokens(renewed map[string]string) (err error) {
	t.sv.mu.Lock()
	names := slices.Collect(maps.Keys(t.sv.slots))
	t.sv.mu.Unlock()
	for _, name := range names {
		err = errors.Join(err, t.replaceInSlot(name, renewed))
	}
	return err
}

func (t slotTokens) replaceInSlot(name string, renewed map[string]string) error {
	sv, lock := t.sv, t.sv.slotFileLock(name)
	lock.Lock()
	defer lock.Unlock()
	sv.mu.Lock()
	s := sv.slots[name]
	if s == nil {
		sv.mu.Unlock()
		return nil
	}
	rec := s.rec
	sv.mu.Unlock()
	token, replace := renewed[rec.Assignment.Token]
	if replace {
		rec.Assignment.Token = token
		if err := sv.dir.Write(slotFile(name), rec); err != nil {
			return err
		}
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if replace {
		s.rec.Assignment.Token = token
	}
	for _, inst := range s.instances {
		if token, ok := renewed[inst.assignmentToken()]; ok {
			inst.renewedToken.Store(&token)
			sv.pending.markChangedLocked(inst)
		}
	}
	return nil
}
