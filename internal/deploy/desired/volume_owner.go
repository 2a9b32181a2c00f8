package desired

import (
	"context"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// VolumeOwner records which application's files declare a volume. The name alone does not say: shop-db-data may be
// db-data of the application shop, or data of shop-db. Like the volume, the record outlives the application.
type VolumeOwner struct {
	Application string `json:"application"`
}

// KindVolumeOwner is stored by the name of the volume.
var KindVolumeOwner = kind.New[VolumeOwner]("volume-owner")

// OwnVolumes makes t's application the owner of the volumes that are named after it. It refuses to give the
// workload another application's volume, unless the user has confirmed that they share it.
func (w *Writer) OwnVolumes(ctx context.Context, workload string, t workload.Template, confirmed bool) error {
	for _, name := range t.VolumeNames() {
		if !isNamedAfter(name, t.Application) {
			continue
		}
		owner, err := w.ownVolume(ctx, name, t.Application)
		if err != nil {
			return err
		}
		if owner == t.Application || confirmed {
			continue
		}
		users, err := w.volumeUsers(ctx, name)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(users, func(d state.Definition) bool { return d.Name == workload }) {
			return errcode.New(errcode.Conflict, "rename the volume or the application; to share the data, add --force",
				"application %s would get the volume %s, which belongs to application %s", t.Application, name, owner).
				WithReason("VolumeOfOtherApplication")
		}
	}
	return nil
}

func isNamedAfter(volume, application string) bool {
	return application != "" && strings.HasPrefix(volume, application+"-")
}

// ownVolume returns a volume's owner. If it has none, that becomes an application which already mounts it, or else claimant.
func (w *Writer) ownVolume(ctx context.Context, volume, claimant string) (string, error) {
	owner, _, found, err := records.Get(ctx, w.Store, KindVolumeOwner, volume)
	if err != nil || found {
		return owner.Application, err
	}
	users, err := w.volumeUsers(ctx, volume)
	if err != nil {
		return "", err
	}
	owner.Application = claimant
	if i := slices.IndexFunc(users, func(d state.Definition) bool { return isNamedAfter(volume, d.Template.Application) }); i >= 0 {
		owner.Application = users[i].Template.Application
	}
	return owner.Application, records.Save(ctx, w.Store, KindVolumeOwner, volume, 0, owner)
}

// volumeUsers returns the workloads that mount a volume, or may return to it.
func (w *Writer) volumeUsers(ctx context.Context, volume string) ([]state.Definition, error) {
	definitions, revisions, err := state.References(ctx, w.Store)
	return slices.DeleteFunc(state.InUse(definitions, revisions), func(d state.Definition) bool {
		return !slices.Contains(d.Template.VolumeNames(), volume)
	}), err
}
