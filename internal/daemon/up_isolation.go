package daemon

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/host"
)

// fileIsolates marks a data directory whose services do not rely on `fairlead up` running them as root by default.
const fileIsolates = "isolates.json"

// isolatesByDefault reports whether `fairlead up` isolates processes if no flag says.
func isolatesByDefault(data string) bool { return os.Geteuid() == 0 && !predatesIsolation(data) }

// predatesIsolation reports whether version 0.1 created the data directory, and no host in it has isolated a process.
// Its services may need files that only root can use, and would then fail at their next start.
func predatesIsolation(data string) bool {
	if _, err := os.Stat(filepath.Join(data, fileIsolates)); err == nil {
		return false
	}
	dir := filepath.Join(data, string(identity.Host))
	hosts, _ := os.ReadDir(dir) // a new data directory has none
	hasIsolated := func(e os.DirEntry) bool { return host.HasIsolated(filepath.Join(dir, e.Name())) }
	return len(hosts) > 0 && !slices.ContainsFunc(hosts, hasIsolated)
}

// recordIsolation marks a new data directory, or one whose hosts are about to isolate. Call it before they are created.
func (lc *localCluster) recordIsolation() {
	path := filepath.Join(lc.p.Data, fileIsolates)
	if _, err := os.Stat(path); err == nil {
		return
	}
	if !*lc.opts.Isolate && predatesIsolation(lc.p.Data) {
		return
	}
	if err := fsutil.WriteJSON(path, true); err != nil {
		lc.p.log.Warn("cannot record that this cluster isolates services; start it with --isolate next time", "error", err)
	}
}

// printIsolation says whose programs can control the cluster, unless processes are isolated.
func (lc *localCluster) printIsolation() {
	if *lc.opts.Isolate {
		return
	}
	user, advice := "your user", "Only administrators may deploy them."
	if lc.opts.TrustDeployers {
		advice = "So can every deployer, because of --trust-deployers."
	}
	if os.Geteuid() == 0 {
		user = "root"
		advice += " To give each service its own user, start with --isolate."
	}
	lc.p.printLine("note: deployed programs run as %s, so they can take control of this cluster "+
		"using the admin credential and API socket in %s. %s", user, lc.p.Data, advice)
}
