package ownership

import (
	"context"
	"errors"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	KindUID        = kind.New[UID]("workload-uid") // of a service, pool or job, by its name
	KindDeletedUID = kind.New[UID]("deleted-uid")  // of a deleted one, by NAME.UID
)

// UID distinguishes a workload from others that have had its name. Its certificates carry the value.
// It is created together with the first of them.
type UID struct {
	Value     string    `json:"value"`
	DeletedAt time.Time `json:"deletedAt,omitzero"`
}

// RetireUID returns the store writes that revoke the certificates of a deleted workload, if it has had
// any. Commit them after its last assignment has been removed, and no later than the release of its name.
func RetireUID(ctx context.Context, st store.Store, name string, now time.Time) ([]store.Write, error) {
	uid, version, found, err := records.Get(ctx, st, KindUID, name)
	if errors.Is(err, errcode.NeedsOperator) { // a corrupt record must not prevent the deletion
		return []store.Write{records.Removal(KindUID, name)}, nil
	}
	if err != nil || !found {
		return nil, err
	}
	uid.DeletedAt = now
	return []store.Write{
		{Key: records.Key(KindUID, name), Expect: version, Delete: true},
		records.Replacement(KindDeletedUID, name+"."+uid.Value, uid),
	}, nil
}
