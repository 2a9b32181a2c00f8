package state

import (
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file lists the templates and placements of all workload kinds: services, worker pools
// and jobs.

// Definition is the template that a workload's next revision or run will use.
type Definition struct {
	Name     string
	Template workload.Template
	Deleted  bool // the workload is being deleted, or only a rollback would use the template
}

// Templates returns the templates of the workloads that are not being deleted.
func Templates(definitions []Definition) (templates []workload.Template) {
	for _, d := range definitions {
		if !d.Deleted {
			templates = append(templates, d.Template)
		}
	}
	return templates
}

// InUse returns a definition for each workload that is not deleted, and for each revision that serves, is pending or
// still has instances. Its arguments are the results of [References].
func InUse(definitions []Definition, revisions []service.Revision) []Definition {
	all := slices.DeleteFunc(slices.Clone(definitions), func(d Definition) bool { return d.Deleted })
	for _, r := range revisions {
		if r.State == service.RevisionServing || r.State == service.RevisionPending || len(r.Slots)+len(r.Leaving) > 0 {
			all = append(all, Definition{Name: r.Service, Template: r.Template})
		}
	}
	return all
}

// References returns every record that refers to artifacts and secrets. Unfinished runs are included
// as revisions. It fails if any record is unreadable.
func References(ctx context.Context, st store.Store) ([]Definition, []service.Revision, error) {
	// References move from definitions to revisions and runs, so reading in this order misses none.
	desired, err := records.ListStrict(ctx, st, service.KindDesired)
	if err != nil {
		return nil, nil, err
	}
	jobs, err := records.ListStrict(ctx, st, job.KindJob)
	if err != nil {
		return nil, nil, err
	}
	var definitions []Definition
	for _, d := range desired {
		definitions = append(definitions, Definition{d.Service, d.Template, d.Deleted})
	}
	for _, j := range jobs {
		definitions = append(definitions, Definition{j.Name, j.Spec.Template, j.Deleted})
		for i, e := range j.Deployment.Earlier {
			definitions = append(definitions, Definition{j.Name, e.Template, j.Deleted || i > 0 || j.Deployment.Stage == job.InEffect})
		}
	}
	revisions, err := records.ListStrict(ctx, st, service.KindRevision)
	if err != nil {
		return nil, nil, err
	}
	runs, err := records.ListStrict(ctx, st, job.KindRun)
	return definitions, appendRuns(revisions, runs), err
}

// WorkloadRevisions returns the revisions and unfinished runs of the named workload, or of all workloads if
// name is empty. It skips unreadable records.
func WorkloadRevisions(ctx context.Context, st store.Store, name string) ([]service.Revision, error) {
	revisionPrefix, runPrefix := "", ""
	if name != "" {
		revisionPrefix, runPrefix = name+"-", name+"/"
	}
	revisions, err := records.List(ctx, st, service.KindRevision, revisionPrefix)
	if err != nil {
		return nil, err
	}
	revisions = slices.DeleteFunc(revisions, func(r service.Revision) bool { return name != "" && r.Service != name })
	runs, err := records.List(ctx, st, job.KindRun, runPrefix)
	return appendRuns(revisions, runs), err
}

func appendRuns(revisions []service.Revision, runs []job.Run) []service.Revision {
	for _, r := range runs {
		if r.Phase != job.Finished {
			revisions = append(revisions, r.Revision())
		}
	}
	return revisions
}

// Artifacts returns the digests that one document contributes to [References]. It returns none for an
// unreadable record.
func Artifacts(d store.Document) []string {
	switch d.Kind {
	case service.KindDesired.Name:
		desired, _ := service.KindDesired.Decode(d.Body)
		return desired.Template.Artifacts()
	case service.KindRevision.Name:
		r, _ := service.KindRevision.Decode(d.Body)
		return r.Template.Artifacts()
	case job.KindJob.Name:
		j, _ := job.KindJob.Decode(d.Body)
		digests := j.Spec.Template.Artifacts()
		for _, e := range j.Deployment.Earlier {
			digests = append(digests, e.Template.Artifacts()...)
		}
		return digests
	case job.KindRun.Name:
		if run, _ := job.KindRun.Decode(d.Body); run.Phase != job.Finished {
			return run.Revision().Template.Artifacts()
		}
	}
	return nil
}
