package explain

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// describeRevisions explains why each revision is retained, and until when.
func (e *explainer) describeRevisions() (out alert.List) {
	for _, doc := range e.s.Revisions {
		out = append(out, e.retention(doc.Value)...)
	}
	return out
}

// retention explains why the revision is retained, and until when.
func (e *explainer) retention(r service.Revision) (out alert.List) {
	add := func(reason alert.Reason, template string, values ...any) {
		out = append(out, alert.New(reason, "{revision} ({state}) ", r.Name, r.State).And(template, values...))
	}
	switch c := e.s.Catalog.Value; {
	case c.Serves(r.Name):
		add("HasTraffic", "keeps running until {grace} after it stops receiving traffic.", service.CollectAfter)
	case c.Referenced(r.Name):
		add("Referenced", "is retained while it is tagged or the latest revision.")
	case c.Warm == r.Name:
		add("Warm", "is kept warm for a fast rollback until {until}.", c.WarmUntil)
	case e.s.RetentionReason(r) != "":
		add("InRollout", "is retained because {cause}.", e.s.RetentionReason(r))
	}
	published := service.RoutesTo(e.s.Routes.Value.Plan, r.Name)
	if cause, reached := e.reach.Revision(r.Name); reached && (!published || e.reach.All || len(out) == 0) {
		add("Routable", "is retained until all gateways have applied and saved routes without it: {cause}.", cause)
	}
	if p := e.reach.Callers(r.Name); !p.Empty() && !published {
		add("InClientViews", "may still be used by {clients}.", p.Text())
		out[len(out)-1] = out[len(out)-1].AndIf(p.Remaining > 0, " The wait ends within {timeout}.", p.Remaining)
	}
	switch {
	case len(out) > 0:
	case r.State == service.RevisionRetired && len(r.Slots)+len(r.Leaving) == 0:
		add("Retired", "has no instances. The newest {limit} retired revisions are retained.", service.MaxRetiredRevisions)
	default:
		add("Unreferenced", "will be retired once it has been unused for {grace}.", service.CollectAfter)
	}
	if r.State == service.RevisionFailed && r.Reason != "" {
		add("RevisionFailed", "error: {error}.", r.Reason)
	}
	return out
}
