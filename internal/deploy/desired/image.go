package desired

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

// pinImage sets the digest of t's image, unless it has one, so that every host and every later rollback
// runs the same content even if the tag moves.
func (w *Writer) pinImage(ctx context.Context, t *service.Template) (err error) {
	c := &t.Container
	if !t.IsContainer() || c.Digest != "" {
		return nil
	}
	var creds image.Credentials
	if c.PullSecret != "" {
		if creds, err = w.Secrets.PullCredentials(ctx, c.PullSecret); err != nil {
			return err
		}
	}
	c.Digest, err = w.Registry.Resolve(ctx, c.Image, creds)
	if p := identity.PeerFromContext(ctx); errcode.HasReason(err, image.ReasonUnreachable) && p.User != nil && !p.Grants().Allow(rbac.OperateCluster, rbac.Object{}) {
		// The cause would tell open ports from closed ones on the control plane's network.
		return &errcode.Error{
			Code: errcode.Unavailable, Reason: image.ReasonUnreachable, Message: "cannot resolve image " + c.Image + ": its registry is unreachable",
			Hint: "check the registry's address and certificate; an operator who runs this command is shown the cause",
		}
	}
	return err
}
