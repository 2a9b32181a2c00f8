package proxy

import (
	"encoding/binary"
	"encoding/json"
	"hash/fnv"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// addressTable gives each name, SERVICE or TAG---SERVICE, an address that it keeps even after its service is
// deleted, because programs cache addresses for any time. The address follows from the name, so it is the same
// on every machine unless two names collide. The table is safe for concurrent use.
type addressTable struct {
	path    string
	network netip.Prefix
	log     *slog.Logger

	mu      sync.Mutex
	entries map[string]addressEntry // by name
	names   map[netip.Addr]string
	clock   uint64 // the latest value of Used
	frozen  bool
}

type addressEntry struct {
	Address netip.Addr `json:"address"`
	Used    uint64     `json:"used"` // orders the entries by their latest use
}

func loadAddresses(path string, network netip.Prefix, log *slog.Logger) *addressTable {
	t := &addressTable{path: path, network: network.Masked(), log: log, entries: map[string]addressEntry{}, names: map[netip.Addr]string{}}
	var saved map[string]addressEntry
	err := fsutil.ReadJSON(path, &saved)
	if fsutil.IgnoreNotExist(err) != nil {
		log.Warn("cannot read the addresses of services; computing them again", "error", err)
	}
	for name, e := range saved {
		if network.Contains(e.Address) {
			t.entries[name], t.names[e.Address], t.clock = e, name, max(t.clock, e.Used)
		}
	}
	return t
}

// name returns the name that has an address, or "".
func (t *addressTable) name(address netip.Addr) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.names[address]
}

// assign gives the names addresses unless they have them, and returns that of the last. The result is invalid
// if a new name comes after freeze.
func (t *addressTable) assign(names ...string) (last netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	added := false
	for _, name := range names {
		if last = t.entries[name].Address; !last.IsValid() {
			if t.frozen {
				continue
			}
			last, added = t.freeAddressLocked(name), true
		}
		t.clock++
		t.entries[name], t.names[last] = addressEntry{last, t.clock}, name
	}
	if added {
		content, _ := json.Marshal(t.entries) // it cannot fail
		if err := fsutil.RewriteFile(t.path, content); err != nil {
			t.log.Warn("cannot save the addresses of services; they will be computed again after a restart", "error", err)
		}
	}
	return last
}

func (t *addressTable) freeAddressLocked(name string) netip.Addr {
	size := uint32(1) << (32 - t.network.Bits())
	if uint32(len(t.entries)) >= size/2 { // forget the least recently used quarter
		byUse := slices.SortedFunc(maps.Keys(t.entries), func(a, b string) int { return int(t.entries[a].Used - t.entries[b].Used) })
		for _, old := range byUse[:len(byUse)/4+1] {
			delete(t.names, t.entries[old].Address)
			delete(t.entries, old)
		}
	}
	h := fnv.New32a()
	h.Write([]byte(name))
	for i := h.Sum32(); ; i++ {
		ip := t.network.Addr().As4()
		binary.BigEndian.PutUint32(ip[:], binary.BigEndian.Uint32(ip[:])+i%size)
		// Some programs reject what looks like a network or broadcast address.
		if a := netip.AddrFrom4(ip); ip[3] != 0 && ip[3] != 255 && t.names[a] == "" {
			return a
		}
	}
}

func (t *addressTable) freeze() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.frozen = true
}
