package desired

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Deployment holds the changes that a deploy request makes to a service.
type Deployment struct {
	service.DeployEdit
	// SetTraffic replaces the whole traffic split with Traffic.
	SetTraffic bool
	Traffic    []service.Target

	mtlsFromRegion bool // the request did not ask for the template's mutual TLS
}

// namesRelease reports whether t is for the revision of d's template.
func (d Deployment) namesRelease(t service.Target) bool {
	return slices.Contains([]string{"", service.LatestRevision, d.Template.Metadata.Name}, t.Revision)
}

// checkGetsTraffic rejects next, the result of d, if its release would get no traffic and d does not ask for that.
func (d Deployment) checkGetsTraffic(next service.Desired, catalog service.Catalog, revisions []service.Revision) error {
	if d.NoTraffic || d.SetTraffic && slices.ContainsFunc(d.Traffic, d.namesRelease) {
		return nil
	}
	err := next.CheckGetsTraffic(catalog, revisions)
	if err != nil && d.SetTraffic {
		return errcode.New(errcode.Invalid, "add a target with `latestRevision: true` to spec.traffic; with `percent: 0`, it is deployed without traffic",
			"the traffic split of %s leaves out the revision of its template, which would get no traffic; nothing was changed", next.Service)
	}
	return err
}

// checkNoPlaintextTag rejects next, the result of d, if it turns mutual TLS on while a tag that d does not mention keeps
// a revision without it running.
func (d Deployment) checkNoPlaintextTag(next service.Desired, catalog service.Catalog, revisions []service.Revision) error {
	if d.mtlsFromRegion || d.NoTraffic || d.SetTraffic || catalog.NewestServing(revisions).Template.MTLS {
		return nil
	}
	for _, t := range next.Traffic {
		isOpen := func(r service.Revision) bool { return r.Name == t.Revision && r.Template.LacksMTLSOf(next.Template) }
		if t.Tag != "" && slices.ContainsFunc(revisions, isOpen) {
			return errcode.New(errcode.Invalid, fmt.Sprintf("first remove it with `fairlead traffic %s --tag %s-`", next.Service, t.Tag),
				"the tag %s would keep %s running without mutual TLS; nothing was changed", t.Tag, t.Revision)
		}
	}
	return nil
}

// Result describes an accepted deployment.
type Result struct {
	Generation int32
	Unchanged  bool // the service already matched, and nothing was written
	InProgress bool // Unchanged, but Generation is still being rolled out
	Message    string
	Operations alert.List // what the deploy would do; set only in a dry run
}

// Deploy creates or updates a service.
func (w *Writer) Deploy(ctx context.Context, r Request, d Deployment) (result Result, err error) {
	if d, err = w.complete(ctx, r, d); err != nil {
		return Result{}, err
	}
	defer w.Artifacts.PauseGC()()
	err = retryOnConflict(func() (err error) {
		result, err = w.tryDeploy(ctx, r, d)
		return err
	})
	if d.mtlsFromRegion {
		result.Message = strings.TrimSpace("the region requires mTLS, so the service has it\n" + result.Message)
	}
	return result, err
}

// complete validates d, and adds what the control plane decides: the runtime, the uploads, the images and mutual TLS.
func (w *Writer) complete(ctx context.Context, r Request, d Deployment) (_ Deployment, err error) {
	if err := cmp.Or(naming.CheckServiceName(r.Service), d.Template.Validate()); err != nil {
		return d, err
	}
	if err := w.completeTemplate(ctx, r, &d.Template); err != nil {
		return d, err
	}
	required, err := w.State.RequiresMTLS(ctx)
	if required && d.Template.HasPort() && !d.Template.MTLS {
		d.Template.MTLS, d.mtlsFromRegion = true, true
	}
	d.Author = r.Author
	d.OwnSplit = d.SetTraffic && slices.ContainsFunc(d.Traffic, func(t service.Target) bool { return t.Percent > 0 && !d.namesRelease(t) })
	return d, err
}

func (w *Writer) completeTemplate(ctx context.Context, r Request, t *workload.Template) (err error) {
	err = w.chooseRuntime(ctx, r.Service, t)
	tolerated := r.comparing && errcode.HasReason(err, ReasonUnknownRuntime)
	if err != nil && !tolerated {
		return err
	}
	if *t, err = w.resolveUploads(ctx, r, *t); err != nil {
		return err
	}
	return w.pinImages(ctx, r, t)
}

// settle returns the state from which a deploy starts. current is nil for a new service.
func (s rolloutState) settle(current *service.Desired) *service.Desired {
	if current == nil {
		return nil
	}
	settled := service.ChangeLog{Desired: current, Catalog: &s.catalog, Sagas: s.sagas}.Settled()
	return new(settled.WithoutFailedSplit(s.catalog, s.revisions, s.sagas))
}

// tryDeploy makes one attempt to commit the changes in d to r.Service. A concurrent write fails it.
func (w *Writer) tryDeploy(ctx context.Context, r Request, d Deployment) (Result, error) {
	c, err := w.startChange(ctx, r.Service, r.ExpectedGeneration)
	if err != nil {
		return Result{}, err
	}
	c.tenant = r.Author.Tenant
	s, err := w.readRollout(ctx, r.Service)
	if err != nil {
		return Result{}, err
	}
	catalog, revisions, sagas := s.catalog, s.revisions, s.sagas
	// Resolving comes first, because a named revision that is current keeps its versions.
	if d.Template, err = w.Secrets.Resolve(ctx, d.Template); err != nil {
		return Result{}, err
	}
	current := c.oldState
	if current != nil && !current.Deleted {
		if err := checkTakeover(r.Service, current.Template, d.Template); err != nil {
			return Result{}, err
		}
	}
	current = s.settle(current)
	c.action = "deploy"
	if c.newState, err = service.Deploy(current, r.Service, d.DeployEdit, catalog, revisions); err != nil {
		return Result{}, err
	}
	if err := w.checkIdentity(ctx, c.newState); err != nil {
		return Result{}, err
	}
	if c.changesTemplate() {
		user := service.UserNumberChosenBy(c.newState.UserNumber, r.Author, c.newState.Template)
		if err := w.checkConfinement(ctx, c.newState.Template, user); err != nil {
			return Result{}, err
		}
		c.needsIsolation = user.NeedsIsolation
	}
	if err := w.Secrets.Claim(ctx, &c.Tx, c.newState.Template); err != nil {
		return Result{}, err
	}
	if err := setTraffic(&c.newState, d, revisions); err != nil {
		return Result{}, err
	}
	if err := cmp.Or(c.newState.Template.CheckReadyTimeout(w.MinReady), c.newState.CheckExclusive(catalog, revisions)); err != nil {
		return Result{}, err
	}
	if err := cmp.Or(d.checkGetsTraffic(c.newState, catalog, revisions), d.checkNoPlaintextTag(c.newState, catalog, revisions)); err != nil {
		return Result{}, err
	}
	if err := w.checkUploaded(ctx, r, c.newState.Template); err != nil {
		return Result{}, err
	}
	if service.UpToDate(c.oldState, c.newState, catalog, revisions) {
		return Result{Generation: c.oldState.Generation, Unchanged: true, Message: noOpDeployMessage(*c.oldState, catalog)}, nil
	}
	if service.InProgress(c.oldState, c.newState, catalog, sagas) {
		if o := d.StrategyOverride; !o.IsZero() && !o.Equal(c.oldState.StrategyOverride) {
			return Result{}, errcode.New(errcode.Invalid, "run `fairlead abort "+r.Service+"`, then deploy again",
				"this release is already being rolled out with other rollout settings; nothing was changed")
		}
		const message = "this release is already being rolled out"
		return Result{Generation: c.oldState.Generation, Unchanged: true, InProgress: true, Message: message}, nil
	}
	c.newState.Attachments = c.newState.Template.Attachments()
	if err := w.commitWithQueue(ctx, &c); err != nil {
		return Result{}, err
	}
	notes := append(deployNotes(c.newState, catalog, revisions), w.State.ConnectivityWarnings(ctx, !c.newState.IsPool())...)
	if current != nil && !current.Deleted && current.Tenant != "" {
		for _, a := range c.oldState.Reattached(c.newState.Template, catalog, revisions) {
			notes = append(notes, "warning: "+a.Kind+" "+a.Name+", which an earlier deploy removed, is attached again")
		}
	}
	result := Result{Generation: c.newState.Generation, Message: strings.Join(notes, "\n")}
	if r.DryRun {
		result.Operations, err = w.preview(ctx, c.newState)
	}
	return result, err
}

// resolveUploads adds the lists of t's artifacts, except in a dry run, which precedes the upload.
func (w *Writer) resolveUploads(ctx context.Context, r Request, t workload.Template) (workload.Template, error) {
	if r.DryRun {
		return t, nil
	}
	return w.Artifacts.Resolve(ctx, t)
}

func (w *Writer) checkUploaded(ctx context.Context, r Request, t workload.Template) error {
	if r.Batch {
		return nil
	}
	return w.Artifacts.CheckUploaded(ctx, t)
}

// checkIdentity returns an error if d would serve mutual TLS with a revoked identity.
func (w *Writer) checkIdentity(ctx context.Context, d service.Desired) error {
	if !d.Template.MTLS {
		return nil
	}
	_, _, revoked, err := records.Get(ctx, w.Store, identity.KindRevocation, string(identity.Service)+"."+d.Service)
	if err != nil || !revoked {
		return err
	}
	return errcode.New(errcode.Invalid, "deploy it under a new name; revoked names cannot be reused",
		"cannot use mTLS: the identity service/%s is revoked, so gateways and resolvers would refuse its instances", d.Service)
}

// startChange begins an update by reading the service's desired state. It returns a conflict unless
// the service is at expectedGeneration. Pass zero for a new or deleted service.
func (w *Writer) startChange(ctx context.Context, name string, expectedGeneration int32) (change, error) {
	old, version, found, err := records.Get(ctx, w.Store, service.KindDesired, name)
	if err != nil {
		return change{}, err
	}
	switch {
	case !found && expectedGeneration != 0:
		return change{}, conflictError(name, store.Document{})
	case !found:
		return change{}, nil
	case expectedGeneration == 0 && old.Deleted, expectedGeneration == old.Generation:
		return change{oldState: &old, version: version}, nil
	}
	return change{}, generationConflictError(old, fmt.Sprintf("check `fairlead get %s`, then retry", name))
}

// setTraffic replaces the traffic split in newState if the deployment specifies one.
func setTraffic(newState *service.Desired, d Deployment, revisions []service.Revision) (err error) {
	if !d.SetTraffic {
		return nil
	}
	if d.NoTraffic || d.Tag != "" {
		return errcode.New(errcode.Invalid, "set tags and percentages in the traffic split instead",
			"a traffic split cannot be combined with --tag or --no-traffic")
	}
	if o := d.StrategyOverride; len(o.Canary) > 0 || o.SlowStart {
		return errcode.New(errcode.Invalid, "use only one of them", "a traffic split cannot be combined with a canary or slow start")
	}
	*newState, err = newState.WithTraffic(d.Traffic, revisions)
	return err
}

// noOpDeployMessage speaks only of the revision, because the same request may change the service's other settings.
func noOpDeployMessage(d service.Desired, catalog service.Catalog) string {
	text := fmt.Sprintf("%s is already up to date (use --force to create a new revision)", catalog.Latest)
	if d.Instances == 0 {
		text += "; it is stopped until you run `" + d.StartCommand() + "`"
	} else if usesHostDir(d.Template) {
		text += fmt.Sprintf("; changes to files in %s are not detected unless you deploy them with --source", d.Template.Dir)
	}
	return text
}

// usesHostDir reports whether instances run in an existing directory on their host.
func usesHostDir(t workload.Template) bool { return t.Dir != "" && t.Source == "" && !t.IsContainer() }

// deployNotes returns notes for the user about an accepted deployment.
func deployNotes(d service.Desired, catalog service.Catalog, revisions []service.Revision) []string {
	var notes []string
	if s := d.Strategy.With(d.StrategyOverride); catalog.Latest == "" && (len(s.Canary) > 0 || s.SlowStart) {
		notes = append(notes, "the first revision has no baseline, so it gets all traffic at once")
	}
	for _, r := range revisions {
		if kept := r.Template.AccessBeyond(d.Template); len(kept) > 0 && d.TargetsRevision(r.Name) {
			notes = append(notes, fmt.Sprintf("warning: %s keeps running %s, "+
				"because a tag or the traffic split names it; to change that, use `fairlead traffic %s`",
				r.Name, strings.Join(kept, " and "), d.Service))
		}
		for _, old := range r.Template.AllVolumes() {
			if r.Name == catalog.Latest && !old.ReadOnly && !slices.Contains(d.Template.VolumeNames(), old.Name) {
				notes = append(notes, fmt.Sprintf("warning: volume %s is no longer mounted at %s, and its data is kept but not copied; "+
					"to use it again, run `fairlead rollback %s`", old.Name, old.Path, d.Service))
			}
		}
	}
	if d.Template.SingleWriter() && d.Template.Handover == "" && catalog.Latest != "" {
		notes = append(notes, "a writable volume allows one writer, so the old instance stops before the new one starts")
	}
	for _, unused := range d.UnusedSettings() {
		notes = append(notes, "warning: "+unused.Message)
	}
	if t := d.Template; t.Runtime != "" && t.Container.Digest != "" && t.Container.ImageUser == "" && t.User == "" {
		notes = append(notes, "warning: the control plane cannot read the image, so its USER and EXPOSE are unknown; set --user and --port")
	}
	if usesHostDir(d.Template) {
		notes = append(notes, "files in "+d.Template.Dir+" are used in place and are not part of the revision; "+
			"to upload them for other hosts and rollbacks, use --source instead of --dir")
	}
	return notes
}
