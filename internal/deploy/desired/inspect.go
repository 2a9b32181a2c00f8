package desired

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// InspectImage returns the digest and settings of the image that a deploy of t would give its main container.
// The caller must have authorized that deploy.
func (w *Writer) InspectImage(ctx context.Context, t workload.Template) (digest string, settings image.Settings, _ error) {
	c := t.Container
	if err := t.Validate(); err != nil {
		return "", settings, err
	}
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
