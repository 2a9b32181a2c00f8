package desired

import (
	"cmp"
	"context"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// pinImage sets the digest of t's image, unless it has one, so that every host and every later rollback
// runs the same content even if the tag moves.
//
// Hosts do not ask the registry about a cached image. A private one is therefore resolved even if it has a
// digest, unless the named workload already has it.
func (w *Writer) pinImage(ctx context.Context, name string, t *service.Template) (err error) {
	c := &t.Container
	if !t.IsContainer() || c.Digest != "" && c.PullSecret == "" {
		return nil
	}
	if has, err := w.hasImage(ctx, name, *c); has || err != nil {
		return err
	}
	var creds image.Credentials
	if c.PullSecret != "" {
		if creds, err = w.Secrets.PullCredentials(ctx, c.PullSecret); err != nil {
			return err
		}
	}
	c.Digest, err = w.Registry.Resolve(ctx, c.PinnedImage(), creds)
	if p := identity.PeerFromContext(ctx); errcode.HasReason(err, image.ReasonUnreachable) && p.User != nil && !p.Grants().Allow(rbac.OperateCluster, rbac.Object{}) {
		// The cause would tell open ports from closed ones on the control plane's network.
		return &errcode.Error{
			Code: errcode.Unavailable, Reason: image.ReasonUnreachable, Message: "cannot resolve image " + c.Image + ": its registry is unreachable",
			Hint: "check the registry's address and certificate; an operator who runs this command is shown the cause",
		}
	}
	return err
}

// hasImage reports whether an earlier deploy of the named service, pool or job pinned c's image with the same secret.
func (w *Writer) hasImage(ctx context.Context, name string, c service.Container) (bool, error) {
	if c.Digest == "" {
		return false, nil
	}
	same := func(t service.Template) bool {
		return t.Container.Image == c.Image && t.Container.Digest == c.Digest && t.Container.PullSecret == c.PullSecret
	}
	j, _, _, jobErr := records.Get(ctx, w.Store, job.KindJob, name)
	d, _, _, desiredErr := records.Get(ctx, w.Store, service.KindDesired, name)
	revisions, err := w.State.Revisions(ctx, name)
	inService := same(d.Template) || slices.ContainsFunc(revisions, func(r service.Revision) bool { return same(r.Template) })
	return same(j.Spec.Template) || inService && !d.Deleted, cmp.Or(jobErr, desiredErr, err)
}
