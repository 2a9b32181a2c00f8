package explain

import (
	"cmp"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// activeRevision returns the name of the revision that does a pool's work, or "none".
func (e *explainer) activeRevision() string {
	return cmp.Or(service.Primary(e.stored.Catalog.Value.Traffic), "none")
}

// describePoolQueue reports which of a pool's running revisions may lease tasks.
func (e *explainer) describePoolQueue() (out alert.List) {
	for _, doc := range e.stored.Revisions {
		switch r := doc.Value; {
		case r.Template.Queue == "":
		case e.stored.Catalog.Value.Serves(r.Name):
			out.Add("MayLease", "{revision} leases tasks from queue {queue}. For its backlog, run `fairlead queue status {queue}`.", r.Name, r.Template.Queue)
		case len(r.Slots)+len(r.Leaving) > 0:
			out.Add("MayNotLease", "{revision} is not the active revision, so it gets no new tasks from queue {queue}.", r.Name, r.Template.Queue)
		}
	}
	return out
}
