package desired

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Deployment is the input of Deploy.
type Deployment struct {
	service.DeployEdit
	// SetTraffic replaces the whole traffic split with Traffic.
	SetTraffic bool
	Traffic    []service.Target
}

// Result describes an accepted deployment.
type Result struct {
	Generation int32
	Unchanged  bool // the service already matched, and nothing was written
	Message    string
}

// Deploy creates or updates a service.
func (w *Writer) Deploy(ctx context.Context, r Request, d Deployment) (result Result, err error) {
	if err := naming.CheckServiceName(r.Service); err != nil {
		return Result{}, err
	}
	d.Author = r.Author
	defer w.Artifacts.Pin()()
	err = retry(func() (err error) {
		result, err = w.deploy(ctx, r, d)
		return err
	})
	return result, err
}

func (w *Writer) deploy(ctx context.Context, r Request, d Deployment) (Result, error) {
	c, err := w.expected(ctx, r.Service, r.Expected)
	if err != nil {
		return Result{}, err
	}
	today, _, _, err := records.Get[service.Catalog](ctx, w.Store, service.KindCatalog, r.Service)
	if err != nil {
		return Result{}, err
	}
	revisions, err := w.State.Revisions(ctx, r.Service)
	if err != nil {
		return Result{}, err
	}
	c.verb = "deploy"
	if c.next, err = service.Deploy(c.old, r.Service, d.DeployEdit, today, revisions); err != nil {
		return Result{}, err
	}
	if err := setTraffic(&c.next, d, revisions); err != nil {
		return Result{}, err
	}
	if err := c.next.CheckExclusive(today, revisions); err != nil {
		return Result{}, err
	}
	if err := w.Artifacts.Check(ctx, c.next.Template.Artifact); err != nil {
		return Result{}, err
	}
	if service.Met(c.old, c.next, today, revisions) {
		return Result{Generation: c.old.Generation, Unchanged: true, Message: unchanged(*c.old, today)}, nil
	}
	if err := w.commit(ctx, &c); err != nil {
		return Result{}, err
	}
	return Result{Generation: c.next.Generation, Message: strings.Join(append(notice(c.next), w.State.MissingMembers(ctx)...), "\n")}, nil
}

// expected reads the document and holds it against what the caller read.
func (w *Writer) expected(ctx context.Context, name string, generation int32) (change, error) {
	old, version, found, err := records.Get[service.Desired](ctx, w.Store, service.KindDesired, name)
	if err != nil {
		return change{}, err
	}
	hint := fmt.Sprintf("look at `fairlead get %s` and run it again", name)
	switch {
	case !found && generation != 0:
		return change{}, raceLost(name, store.Document{})
	case !found:
		return change{}, nil
	case generation == 0 && old.Deleted, generation == old.Generation:
		return change{old: &old, version: version}, nil
	}
	return change{}, generationStands(old, hint)
}

// setTraffic makes next's traffic what the request asks for, whole. A request
// that does not say leaves it.
func setTraffic(next *service.Desired, d Deployment, revisions []service.Revision) error {
	if !d.SetTraffic {
		return nil
	}
	if d.NoTraffic || d.Tag != "" {
		return errcode.New(errcode.Invalid, "say all of it in the traffic", "traffic is asked for whole, and a tag or no traffic beside it")
	}
	parts := slices.DeleteFunc(slices.Clone(d.Traffic), func(t service.Target) bool { return t.Percent == 0 && t.Tag == "" && !latest(t) })
	next.Traffic = nil
	if len(parts) == 1 && latest(parts[0]) && parts[0].Percent == 100 && parts[0].Tag == "" {
		return nil // which is what no traffic at all says
	}
	set, err := service.SetTraffic(*next, parts, nil, revisions)
	if err != nil {
		return err
	}
	next.Traffic = set.Traffic
	return nil
}

func latest(t service.Target) bool { return t.Revision == "" || t.Revision == service.LatestRevision }

func unchanged(d service.Desired, today service.Catalog) string {
	text := fmt.Sprintf("%s is what is asked for already: nothing was changed (--force makes a new revision)", today.Latest)
	if d.Template.Dir != "" {
		text += fmt.Sprintf("; the content of %s is no part of a revision: when it changed, --force deploys it", d.Template.Dir)
	}
	return text
}

// notice is what the caller should know of what was accepted.
func notice(d service.Desired) []string {
	var notes []string
	if at := d.Pinned(); at != "" {
		notes = append(notes, "traffic stays where it is ("+at+"): the new revision gets 0%")
	}
	if d.Template.Dir != "" {
		notes = append(notes, "the content of "+d.Template.Dir+" is used in place and is no part of the revision: when it changes, --force deploys it")
	}
	return notes
}
