package desired

import (
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file works out what a deploy would store, for a diff. It writes nothing, and tolerates the secrets and
// revisions that do not exist yet.

// Comparison holds a workload before and after a deploy. Before is nil for a new one.
type Comparison[T any] struct {
	Before *T
	After  T
}

// A Mask hides the parts of a template that the caller may not read. It is applied to every template before any is
// compared, so that the result cannot confirm a guess.
type Mask func(workload.Template) workload.Template

// Compare returns the last successful state of a service, and the one that d would give it. Their traffic names
// each revision by its alias, if it has one.
func (w *Writer) Compare(ctx context.Context, name string, d Deployment, mask Mask) (c Comparison[service.Desired], err error) {
	if d, err = w.complete(ctx, Request{Service: name, DryRun: true, comparing: true}, d); err != nil {
		return c, err
	}
	stored, _, found, err := records.Get(ctx, w.Store, service.KindDesired, name)
	if err != nil {
		return c, err
	}
	s, err := w.readRollout(ctx, name)
	if err != nil {
		return c, err
	}
	d.Template, stored.Template, s.revisions = mask(d.Template), mask(stored.Template), slices.Clone(s.revisions)
	for i, r := range s.revisions {
		s.revisions[i].Template = mask(r.Template)
	}
	var current *service.Desired
	if found {
		current = &stored
	}
	if found && !stored.Deleted {
		before := stored.LastSuccessful(s.catalog, s.revisions)
		before.Traffic = withAliases(before.StatedTraffic(s.revisions), s.revisions)
		c.Before, d.Template = &before, w.withLatestSecrets(ctx, d.Template, before.Template)
	}
	if c.After, err = service.Deploy(s.settle(current), name, d.DeployEdit, s.catalog, s.revisions); err != nil {
		return c, err
	}
	if next := c.After; setTraffic(&next, d, s.revisions) == nil {
		c.After = next
	} else { // the dry run reports why
		c.After.Traffic = d.Traffic
	}
	c.After.Traffic = withAliases(c.After.StatedTraffic(s.revisions), s.revisions)
	return c, nil
}

// CompareJob is like [Writer.Compare] for a job.
func (w *Writer) CompareJob(ctx context.Context, name string, spec job.Spec, mask Mask) (c Comparison[job.Spec], err error) {
	if c.After, err = w.completeJob(ctx, Request{Service: name, DryRun: true, comparing: true}, spec); err != nil {
		return c, err
	}
	c.After.Template = mask(c.After.Template)
	stored, _, found, err := records.Get(ctx, w.Store, job.KindJob, name)
	if found {
		stored.Spec.Template = mask(stored.Spec.Template)
		c.Before, c.After.Template = &stored.Spec, w.withLatestSecrets(ctx, c.After.Template, stored.Spec.Template)
	}
	return c, err
}

// withLatestSecrets resolves the secrets of t if it is the deployed template. Those of any other may not be the caller's to know of.
func (w *Writer) withLatestSecrets(ctx context.Context, t, deployed workload.Template) workload.Template {
	if !t.Equal(deployed) {
		return t
	}
	resolved, err := w.Secrets.Resolve(ctx, t.Clone())
	if err != nil { // the dry run reports it
		return t
	}
	return resolved
}

func withAliases(targets []service.Target, revisions []service.Revision) []service.Target {
	targets = slices.Clone(targets)
	for i, t := range targets {
		for _, r := range revisions {
			if r.Name == t.Revision && r.Template.Metadata.Name != "" {
				targets[i].Revision = r.Template.Metadata.Name
			}
		}
	}
	return targets
}
