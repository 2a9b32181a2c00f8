package sinktest

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
)

// Memory is a simulated destination. Change its fields only through Edit once it is in use.
type Memory struct {
	sink.Traits
	// AddAs and RemoveAs are the states of entries after a write. The defaults are Active and Absent.
	AddAs, RemoveAs sink.EntryState
	ReadErr, PutErr error

	mu      sync.Mutex
	entries map[string]sink.Entry // by name
	calls   []string
}

// Edit runs f while no driver uses m.
func (m *Memory) Edit(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// SetState moves all entries in one state to another.
func (m *Memory) SetState(from, to sink.EntryState) {
	m.Edit(func() {
		for name, e := range m.entries {
			if e.State == from {
				m.setLocked(name, e, to)
			}
		}
	})
}

func (m *Memory) setLocked(name string, e sink.Entry, state sink.EntryState) {
	if m.entries == nil {
		m.entries = map[string]sink.Entry{}
	}
	if e.State = state; state == sink.Absent {
		delete(m.entries, name)
	} else {
		m.entries[name] = e
	}
}

// Addresses returns the sorted addresses of the active entries of all owners.
func (m *Memory) Addresses() (out []string) {
	m.Edit(func() {
		for _, e := range m.entries {
			if e.State == sink.Active {
				out = append(out, sink.FormatAddress(e.Address))
			}
		}
	})
	slices.Sort(out)
	return out
}

// TakeCalls returns the successful writes since the last call, such as "put A B; remove C".
func (m *Memory) TakeCalls() (calls string) {
	m.Edit(func() { calls, m.calls = strings.Join(m.calls, "; "), nil })
	return calls
}

// Open returns the driver for an owner's entries.
func (m *Memory) Open(owner sink.Owner, _ sink.Ledger) sink.Driver { return memoryDriver{m, owner} }

type memoryDriver struct {
	*Memory
	owner sink.Owner
}

func (d memoryDriver) Read(context.Context) (sink.Snapshot, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := sink.Snapshot{Traits: d.Traits, Entries: map[netip.AddrPort]sink.Entry{}}
	for name, e := range d.entries {
		if a, owned := d.owner.ParseName(name); owned {
			s.Entries[a] = e
		} else {
			s.Foreign++
		}
	}
	return s, d.ReadErr
}

func (d memoryDriver) Put(_ context.Context, entries []sink.Entry) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.PutErr != nil {
		return d.PutErr
	}
	d.write("put", entries, func(e sink.Entry) sink.EntryState {
		if e.State != sink.Active && d.AddAs == sink.Pending {
			return sink.Pending
		}
		return sink.Active
	})
	return nil
}

func (d memoryDriver) Remove(_ context.Context, entries []sink.Entry) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.write("remove", entries, func(e sink.Entry) sink.EntryState {
		if e.State == sink.Drained {
			return sink.Absent
		}
		return d.RemoveAs
	})
	return nil
}

func (d memoryDriver) write(call string, entries []sink.Entry, next func(sink.Entry) sink.EntryState) {
	for _, e := range entries {
		call += fmt.Sprint(" ", e.Address.Addr())
		d.setLocked(d.owner.EntryName(e.Address), e, next(e))
	}
	d.calls = append(d.calls, call)
}
