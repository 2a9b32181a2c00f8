package desired

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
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
	return err
}
