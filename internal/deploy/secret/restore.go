package secret

import (
	"context"
	"encoding/json"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// floorKey names the record above which all new versions are numbered. It exists only after a restore,
// and applies to every secret, because a backup does not list those that were created after it.
var kindFloor = kind.New[floorRecord]("secretfloor")

var floorKey = records.Key(kindFloor, "all")

type floorRecord struct {
	Latest int `json:"latest"`
}

const (
	// restoreGap is how many versions of a secret a restore allows for, besides one per second.
	restoreGap = 1000
	// maxBackupAge keeps a wrong clock from exhausting the API's 32-bit version numbers.
	maxBackupAge = 5 * 365 * 24 * time.Hour
)

// HighestVersion returns the highest version number that d has used or skipped, or zero.
func HighestVersion(d store.Document) int {
	var r floorRecord // a Secret has the same field
	if d.Kind != kindSecret.Name && d.Key != floorKey || json.Unmarshal(d.Body, &r) != nil {
		return 0
	}
	return r.Latest
}

// PrepareRestore writes a record to s that makes new versions skip the numbers that may have been used
// since a backup, because running instances still refer to them. highest is the maximum [HighestVersion]
// in the backup. The gap grows with the backup's age, so that a second restore of the same backup also
// skips the numbers that followed the first.
func PrepareRestore(ctx context.Context, s store.Store, highest int, age time.Duration) error {
	var tx records.Tx
	records.Put(&tx, kindFloor, floorKey.Name, 0, floorRecord{Latest: highest + restoreGap + int(min(max(age, 0), maxBackupAge).Seconds())})
	tx.Writes[0].Unconditional = true
	return tx.Commit(ctx, s)
}
