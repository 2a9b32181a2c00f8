package desired

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// pinImages applies pinImage to each container of t, and then checks their volumes.
func (w *Writer) pinImages(ctx context.Context, r Request, t *workload.Template) error {
	pods := t.KubernetesRuntime() != ""
	err := t.EditContainers(func(_ string, c *workload.Template) error { return w.pinImage(ctx, r, &c.Container, pods) })
	if err != nil {
		return err
	}
	return w.checkImageVolumes(ctx, r, *t)
}

// pinImage sets the digest of c's image, unless it has one, so that every host and every later rollback
// runs the same content even if the tag moves. For pods, it also records the image's user and port.
//
// Hosts do not ask the registry about a cached image. A private one is therefore resolved even if it has a
// digest, unless the named workload already has it.
func (w *Writer) pinImage(ctx context.Context, r Request, c *workload.Container, pods bool) error {
	c.ImageUser, c.ExposedPort = "", 0
	if c.Image == "" || c.IsUploaded() || !pods && (r.DryRun || c.Digest != "" && c.PullSecret == "") {
		return nil
	}
	earlier, err := w.earlierUses(ctx, r.Service, *c, pods)
	if i := slices.IndexFunc(earlier, func(o workload.Container) bool { return o.ImageUser != "" }); pods && i >= 0 {
		c.ImageUser, c.ExposedPort = earlier[i].ImageUser, earlier[i].ExposedPort
	}
	if err != nil || r.DryRun || c.ImageUser != "" || !pods && len(earlier) > 0 {
		return err
	}
	creds, err := w.pullCredentials(ctx, *c)
	if err != nil {
		return err
	}
	if !pods {
		c.Digest, err = w.Registry.Resolve(ctx, c.PinnedImage(), creds)
		return hideNetworkError(ctx, *c, err)
	}
	digest, config, err := w.Registry.Inspect(ctx, c.PinnedImage(), creds)
	if err == nil {
		c.Digest, c.ImageUser, c.ExposedPort = digest, cmp.Or(config.User, "root"), image.OnlyPort(config)
		if r.Author.Tenant != "" {
			err = w.Registry.CheckVariants(ctx, c.PinnedImage(), creds)
		}
		return hideNetworkError(ctx, *c, err)
	}
	// Perhaps only the nodes can read it. Without an ImageUser, they ask the registry at every start.
	unreadable := slices.Contains([]string{image.ReasonAccessDenied, image.ReasonUnreachable, image.ReasonRateLimited}, errcode.ReasonOf(err))
	if _, pinned, ok := strings.Cut(c.Image, "@"); ok && unreadable && c.PullSecret == "" {
		c.Digest = pinned
		return w.checkUnreadImage(ctx, r, *c)
	}
	return hideNetworkError(ctx, *c, err)
}

// checkUnreadImage keeps a scoped user from giving a workload an image that the control plane cannot read. That user's
// own registry could tell a node to use any image in its cache.
func (w *Writer) checkUnreadImage(ctx context.Context, r Request, c workload.Container) error {
	earlier, err := w.earlierUses(ctx, r.Service, c, true)
	if err != nil || r.Author.Tenant == "" || len(earlier) > 0 {
		return err
	}
	return errcode.New(errcode.Invalid, "use --pull-secret, or ask an operator to share the registry's login with --share-registry-login",
		"the control plane cannot read image %s, and only a user without a scope may leave that to the nodes", c.Image).WithReason(image.ReasonAccessDenied)
}

// earlierUses returns the containers for which deploys of the named workload pinned c's image with the same secret.
// For pods, it omits the deploys to hosts, which check a public image only when they pull it.
func (w *Writer) earlierUses(ctx context.Context, name string, c workload.Container, pods bool) (uses []workload.Container, _ error) {
	if c.Digest == "" {
		return nil, nil
	}
	add := func(t workload.Template) {
		for _, other := range t.Containers() {
			if o := other.Container; o.Image == c.Image && o.Digest == c.Digest && o.PullSecret == c.PullSecret && (!pods || t.KubernetesRuntime() != "") {
				uses = append(uses, o)
			}
		}
	}
	j, _, _, jobErr := records.Get(ctx, w.Store, job.KindJob, name)
	d, _, _, desiredErr := records.Get(ctx, w.Store, service.KindDesired, name)
	revisions, err := w.State.Revisions(ctx, name)
	if add(j.Spec.Template); !d.Deleted {
		add(d.Template)
		for _, r := range revisions {
			add(r.Template)
		}
	}
	return uses, cmp.Or(jobErr, desiredErr, err)
}
