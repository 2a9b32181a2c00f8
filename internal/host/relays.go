package host

import (
	"cmp"
	"hash/fnv"
	"slices"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/host/statedir"
)

// relayList stores the addresses of relays, which serve views on the control plane's behalf.
type relayList struct {
	dir     *statedir.Dir
	servers []string                 // control-plane addresses for instances
	relays  atomic.Pointer[[]string] // set by load
}

type relaysRecord struct {
	Relays []string `json:"relays"`
}

// maxRelays limits the number of relay addresses passed to an instance.
const maxRelays = 8

// viewServers returns the addresses from which an instance fetches views: relays first, then
// control-plane replicas. Each instance gets its own order of relays, to spread the load.
func (l *relayList) viewServers(instance string) []string {
	if len(l.servers) == 0 {
		return nil
	}
	relays := slices.Clone(*l.relays.Load())
	slices.SortFunc(relays, func(a, b string) int {
		return cmp.Compare(relayRank(instance, a), relayRank(instance, b))
	})
	relays = slices.DeleteFunc(relays, func(a string) bool { return slices.Contains(l.servers, a) })
	return append(relays[:min(len(relays), maxRelays)], l.servers...)
}

// relayRank returns a hash that gives each instance its own stable ordering of the relays.
func relayRank(instance, relay string) uint64 {
	x := fnv.New64a()
	_, _ = x.Write([]byte(instance + "\x00" + relay)) // never fails
	return x.Sum64() * 0x9e3779b97f4a7c15
}

// load reads the persisted relay list. A failure is not fatal: instances use the control plane.
func (l *relayList) load() {
	l.relays.Store(new([]string))
	copies, err := statedir.ReadBothCopies[relaysRecord](l.dir, fileRelays)
	switch {
	case err != nil:
		l.dir.Log.Warn("cannot read the cached relay list; waiting for the control plane to resend it", "record", l.dir.Path(fileRelays), "error", err)
	case len(copies) > 0:
		l.relays.Store(&copies[0].Relays)
	}
}

// update stores a new relay list. An empty list is ignored, because relays may not yet have
// reconnected to a restarted control plane.
func (l *relayList) update(relays []string) {
	slices.Sort(relays)
	if len(relays) == 0 || slices.Equal(*l.relays.Load(), relays) {
		return
	}
	l.relays.Store(&relays)
	if err := l.dir.WriteWithBackup(fileRelays, relaysRecord{relays}); err != nil {
		l.dir.Log.Warn("cannot save the relay list; it will be lost if the host restarts", "error", err)
	}
}
