package desired

import (
	"cmp"
	"context"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// ReasonUnknownRuntime is the reason of an error for a runtime that has never connected.
const ReasonUnknownRuntime = "UnknownRuntime"

// KindDefaultRuntime holds the runtime of new workloads that name none.
var KindDefaultRuntime = resource.NewKind[*pb.DefaultRuntimeSpec]()

// DefaultRuntime is the [resource.Handler] of the kind DefaultRuntime.
type DefaultRuntime struct{ State *state.Reader }

// Apply implements [resource.Handler]. A manifest may name a runtime that it is also installing.
func (d DefaultRuntime) Apply(ctx context.Context, c *resource.Change[*pb.DefaultRuntimeSpec]) error {
	name := c.New.GetRuntime()
	if naming.CheckLabels(map[string]string{"runtime": name}) != nil {
		return errcode.New(errcode.Invalid, "use hosts, or the name of a Kubernetes runtime", "invalid runtime %.80q", name)
	}
	err := checkKnown(ctx, d.State, name)
	if errcode.HasReason(err, ReasonUnknownRuntime) && (c.Merge || c.Force || c.Same()) {
		c.Note(ReasonUnknownRuntime, "The runtime {runtime} has never connected. New workloads cannot start until it has.", name)
		return nil
	}
	return err
}

func checkKnown(ctx context.Context, rd *state.Reader, name string) error {
	if name == "" || name == workload.RuntimeHosts {
		return nil
	}
	hosts, err := rd.ActiveHosts(ctx)
	known := []string{workload.RuntimeHosts}
	for _, h := range hosts {
		if h.Kubernetes {
			known = append(known, h.Name)
		}
	}
	if err != nil || slices.Contains(known, name) {
		return err
	}
	return errcode.New(errcode.Invalid, "choose one of those, or wait until a new runtime appears in `fairlead get hosts`",
		"unknown runtime %.80q; the runtimes are: %s", name, strings.Join(known, ", ")).WithReason(ReasonUnknownRuntime)
}

// chooseRuntime gives t the runtime that it inherits, unless it names one, and validates the result. The caller's
// commit must be conditional on the workload's generation.
func (w *Writer) chooseRuntime(ctx context.Context, name string, t *workload.Template) error {
	inherited, err := w.inheritedRuntime(ctx, name, t.Kind)
	t.Runtime = cmp.Or(t.Runtime, inherited, workload.RuntimeHosts)
	if err == nil && t.Runtime != inherited {
		err = checkKnown(ctx, w.State, t.Runtime)
	}
	err = cmp.Or(err, t.CheckRuntime())
	t.Runtime = t.KubernetesRuntime()
	return err
}

// inheritedRuntime returns the runtime of a workload's last successful deploy, or the default if it is new.
func (w *Writer) inheritedRuntime(ctx context.Context, name string, kind workload.WorkloadKind) (string, error) {
	if kind == workload.JobWorkload {
		if j, _, found, err := records.Get(ctx, w.Store, job.KindJob, name); found || err != nil {
			return j.Spec.Template.Runtime, err
		}
	} else if d, _, found, err := records.Get(ctx, w.Store, service.KindDesired, name); found && !d.Deleted || err != nil {
		s, readErr := w.readRollout(ctx, name)
		return d.LastSuccessful(s.catalog, s.revisions).Template.Runtime, cmp.Or(err, readErr)
	}
	r, _, _, err := records.Get(ctx, w.Store, KindDefaultRuntime, apikind.Singleton)
	return r.Spec.GetRuntime(), err
}
