package credits

import (
	"maps"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/host/statedir"
)

const fileBalances = "credits.json"

// balances holds numbers of credits by instance ID, then by gateway.
type balances map[string]map[string]int

// balanceFile tells the next host process who owns each credit, so that a gateway that never reconnects strands
// only its own. The file need not survive a reboot, because no instance does.
type balanceFile struct {
	dir *statedir.Dir

	mu    sync.Mutex // acquired before Broker.mu
	saved balances
}

// save writes the result of current, if it has changed. It must be called before a grant is sent.
func (f *balanceFile) save(current func() balances) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := current()
	if f.saved != nil && maps.EqualFunc(now, f.saved, maps.Equal) {
		return
	}
	f.saved = now
	if err := f.dir.WriteUnsynced(fileBalances, now); err != nil {
		f.dir.Log.Debug("cannot save the owners of credits", "error", err)
		f.saved = nil
	}
}
