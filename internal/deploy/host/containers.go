package host

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/container"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/container/imagecache"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/container/userns"
)

// containerIdentityDir is where a container finds its service's certificate.
const containerIdentityDir = "/run/fairlead/identity"

func (h *Host) newContainerDriver() (*container.Driver, error) {
	ids := userns.Detect()
	images := imagecache.Open(h.ctx, imagecache.Config{
		Dir: h.dir.Path(dirImages), MaxBytes: h.cfg.Images.CacheBytes, Registry: h.cfg.Images.Registry, IDs: ids, Log: h.log,
		MinFreeBytes: 4 * minFreeBytes, // evict before the host has to refuse instances
		InUse: func() map[string]bool {
			_, templates := h.supervisor.resourcesInUse()
			return digestsOf(templates)
		},
	})
	d := &container.Driver{
		Images: images, IDs: ids, BlockDir: h.dir.Path(dirImages, "users"), MachineDir: h.cfg.PortDir,
		PullSecret: h.control.pullCredentials, Volumes: h.cfg.Volumes,
	}
	if h.cfg.Metrics == nil {
		return d, nil
	}
	return d, images.Register(prometheus.WrapRegistererWith(prometheus.Labels{"host": h.cfg.Name}, h.cfg.Metrics))
}

// identityDir returns the path at which the instance sees its service's certificate.
func (r *instanceRecord) identityDir() string {
	if r.Assignment.Template.IsContainer() {
		return containerIdentityDir
	}
	return r.certRecipient().CertDir()
}

// certRenewed lets an instance read its new certificate, if it is a container.
func (l *launcher) certRenewed(ctx context.Context, inst certs.Instance) error {
	return l.containers.RefreshMount(ctx, l.dir.Path(dirShims, inst.ID), inst.CertDir())
}
