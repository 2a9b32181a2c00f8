package hostrpc

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// Snapshots lists a server's hosts without copying the instances of unchanged hosts.
type Snapshots struct{ server *Server }

type snapshot struct {
	instances []workload.Instance
	exited    []string
}

// Snapshots returns a host lister for callers that poll often and do not need LiveFor.
func (s *Server) Snapshots() Snapshots { return Snapshots{s} }

// States is like [Server.States], but reuses each host's instance slices until its next report.
// Callers must not modify them, and LiveFor does not advance.
func (s Snapshots) States() []workload.HostState {
	return s.server.list(func(a *hostEntry, now time.Time) workload.HostState {
		if a.snapshot == nil {
			st := a.state(now)
			a.snapshot = &snapshot{st.Instances, st.RecentlyExited}
		}
		st := a.summary(now)
		st.Instances, st.RecentlyExited = a.snapshot.instances, a.snapshot.exited
		return st
	})
}

// Changed is [Server.Changed].
func (s Snapshots) Changed() <-chan struct{} { return s.server.Changed() }
