package leader

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// restoreEpochGap is how many elections since a backup a restore allows for. If there were more, the
// leader raises its epoch when a gateway, host or prober reports a later one.
const restoreEpochGap = 1000

// PrepareRestore changes the election records of a backup, which s holds, so that the first replica to
// start leads at once, and with a later epoch than clients and peers have seen. replaced is the store
// that the backup replaces. Its epoch counts too if it is readable.
// It returns the backup's epoch number, and the new one.
func PrepareRestore(ctx context.Context, s store.Store, replaced store.Getter) (old, next uint64, _ error) {
	backup, err := readLease(ctx, s)
	if err != nil {
		return 0, 0, err
	}
	current, _ := readLease(ctx, replaced)
	epoch := epochRecord{Number: max(backup.epoch.Number, current.epoch.Number) + restoreEpochGap, Nonce: newID(), AcquiredAt: time.Now()}
	var tx records.Tx
	records.Put(&tx, Kind, epochKey.Name, backup.epochVersion, epoch)
	records.Put(&tx, kind.InCluster[heartbeatRecord](), heartbeatKey.Name, backup.heartbeatVersion,
		heartbeatRecord{Nonce: epoch.Nonce, At: epoch.AcquiredAt, Released: true})
	return backup.epoch.Number, epoch.Number, tx.Commit(ctx, s)
}
