package desired

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// InspectImage returns the digest and settings of the image that a deploy of t would give its main container.
// The caller must have authorized that deploy.
func (w *Writer) InspectImage(ctx context.Context, t workload.Template) (digest string, settings image.Settings, _ error) {
	if err := t.Validate(); err != nil {
		return "", settings, err
	}
	return w.readImage(ctx, t)
}

// checkImageVolumes refuses t, whose images are pinned, if its instances would lose the files in a VOLUME. A dry run
// reads no images.
func (w *Writer) checkImageVolumes(ctx context.Context, r Request, t workload.Template) error {
	if r.DryRun || !t.IsContainer() {
		return nil
	}
	deployed, err := w.deployedTemplate(ctx, r.Service, t.Kind)
	if err != nil {
		return err
	}
	return compose.CheckVolumes(r.Service, t, deployed, func(c workload.Template) (image.Settings, error) {
		_, settings, err := w.readImage(ctx, c)
		return settings, err
	})
}

// deployedTemplate returns the zero value for a new or deleted workload.
func (w *Writer) deployedTemplate(ctx context.Context, name string, kind workload.WorkloadKind) (workload.Template, error) {
	if kind == workload.JobWorkload {
		j, _, _, err := records.Get(ctx, w.Store, job.KindJob, name)
		return j.Spec.Template, err
	}
	d, _, _, err := records.Get(ctx, w.Store, service.KindDesired, name)
	if d.Deleted {
		return workload.Template{}, err
	}
	return d.Template, err
}

func (w *Writer) readImage(ctx context.Context, t workload.Template) (digest string, settings image.Settings, _ error) {
	c := t.Container
	if c.IsUploaded() {
		return w.Artifacts.InspectImage(ctx, t)
	}
	creds, err := w.pullCredentials(ctx, c)
	if err != nil {
		return "", settings, err
	}
	digest, config, err := w.Registry.Inspect(ctx, c.PinnedImage(), creds)
	return digest, image.SettingsOf(config), hideNetworkError(ctx, c, err)
}

func (w *Writer) pullCredentials(ctx context.Context, c workload.Container) (image.Credentials, error) {
	if c.PullSecret == "" {
		return nil, nil
	}
	return w.Secrets.PullCredentials(ctx, c.PullSecret)
}

// hideNetworkError tells only operators why c's registry is unreachable, because the cause would tell open ports
// from closed ones on the control plane's network.
func hideNetworkError(ctx context.Context, c workload.Container, err error) error {
	if p := identity.PeerFromContext(ctx); errcode.HasReason(err, image.ReasonUnreachable) &&
		p.User != nil && !p.Grants().Allow(rbac.OperateCluster, rbac.Object{}) {
		return &errcode.Error{
			Code: errcode.Unavailable, Reason: image.ReasonUnreachable, Message: "cannot resolve image " + c.Image + ": its registry is unreachable",
			Hint: "check the registry's address and certificate; an operator who runs this command is shown the cause",
		}
	}
	return err
}
