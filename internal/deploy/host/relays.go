package host

import (
	"hash/fnv"
	"slices"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
)

// relayList stores the relay addresses last received from the control plane.
type relayList struct {
	dir     *statedir.Dir
	servers []string                 // control-plane addresses for instances
	relays  atomic.Pointer[[]string] // nil until known
}

// knownRelays is the record of them.
type knownRelays struct {
	Relays []string `json:"relays"`
}

// mostRelays that an instance is told of.
const mostRelays = 8

// plane is where an instance holds its views from: relays first, as control
// named them last, in an order of each instance's own, so that those who start
// together are shared out; and controls, for when no relay answers. An instance
// that never ran needs no control for it.
func (l *relayList) plane(instance string) []string {
	if len(l.servers) == 0 { // they are told of nothing
		return nil
	}
	var relays []string
	if known := l.relays.Load(); known != nil {
		relays = slices.Clone(*known)
	}
	slices.SortFunc(relays, func(a, b string) int {
		if place(instance, a) < place(instance, b) {
			return -1
		}
		return 1
	})
	relays = slices.DeleteFunc(relays, func(a string) bool { return slices.Contains(l.servers, a) })
	return append(relays[:min(len(relays), mostRelays)], l.servers...)
}

func place(instance, relay string) uint64 {
	x := fnv.New64a()
	_, _ = x.Write([]byte(instance + "\x00" + relay)) // it never fails
	return x.Sum64() * 0x9e3779b97f4a7c15
}

// load reads those that were told before; without them controls suffice.
func (l *relayList) load() {
	copies, err := statedir.ReadTwice[knownRelays](l.dir, fileRelays)
	switch {
	case err != nil:
		l.dir.Log.Warn("the relays are not known until control tells", "record", l.dir.Path(fileRelays), "error", err)
	case len(copies) > 0:
		l.relays.Store(&copies[0].Relays)
	}
}

// update keeps what control says; none says nothing: control has just
// started, and they have not found it yet.
func (l *relayList) update(relays []string) {
	slices.Sort(relays)
	if known := l.relays.Load(); len(relays) == 0 || known != nil && slices.Equal(*known, relays) {
		return
	}
	l.relays.Store(&relays)
	if err := l.dir.WriteTwice(fileRelays, knownRelays{relays}); err != nil {
		l.dir.Log.Warn("the relays are not on disk: what starts while control is away is told of controls alone", "error", err)
	}
}
