package backup

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// kindHistory lists the latest backups, by ID.
var kindHistory = kind.Define(kind.Of[historyEntry]{Name: "backup-history", Uncached: true})

const maxHistory = 200

// historyEntry is the stored form of a record.
type historyEntry struct{ record *pb.BackupRecord }

func (e historyEntry) MarshalJSON() ([]byte, error) { return protojson.Marshal(e.record) }

func (e *historyEntry) UnmarshalJSON(text []byte) error {
	e.record = new(pb.BackupRecord)
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, e.record)
}

// History returns the latest backups, newest first.
func (s *Source) History(ctx context.Context) (all []*pb.BackupRecord, _ error) {
	entries, err := records.List(ctx, s.Store, kindHistory, "")
	for _, e := range slices.Backward(entries) {
		if e.record.GetId() != "" {
			all = append(all, e.record)
		}
	}
	return all, err
}

// AddToHistory lists a backup, and forgets those that were pruned or that it has overwritten.
func (s *Source) AddToHistory(ctx context.Context, r *pb.BackupRecord, pruned []string) error {
	earlier, err := s.History(ctx)
	if err != nil {
		return err
	}
	tx := records.Tx{Transaction: store.Transaction{Essential: true, Writes: historyWrites(earlier, r, pruned)}}
	return tx.Commit(ctx, s.Store)
}

func historyWrites(earlier []*pb.BackupRecord, r *pb.BackupRecord, pruned []string) []store.Write {
	writes := []store.Write{records.Replacement(kindHistory, r.GetId(), historyEntry{r})}
	isFile := r.GetClusterSnapshot() == "" && !r.GetUndo()
	for i, e := range earlier {
		gone := slices.Contains(pruned, e.GetId()) || isFile && e.GetLocation() == r.GetLocation()
		if e.GetId() != r.GetId() && (gone || i+1 >= maxHistory) {
			writes = append(writes, records.Removal(kindHistory, e.GetId()))
		}
	}
	return writes
}

// awaitVolumeRecords gives hosts a moment to report the volumes that they have just created, and the leader to record
// that. A backup would take such a volume for one that was never used.
func (s *Source) awaitVolumeRecords(ctx context.Context) {
	const limit, interval = 5 * time.Second, 100 * time.Millisecond
	unconfirmed := func(v service.Volume) bool { return v.Managed && v.Created.IsZero() }
	for start := time.Now(); time.Since(start) < limit; {
		volumes, _ := records.List(ctx, s.Store, service.KindVolume, "") // the backup reports an unreadable store
		if !slices.ContainsFunc(volumes, unconfirmed) || !retry.Sleep(ctx, interval) {
			return
		}
	}
}
