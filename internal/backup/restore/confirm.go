package restore

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Confirm ends the hold, if there is one. It returns what was waiting, and the commit that opened it, or zero.
// With names, it also ends [policy.Hold.NewAddressesUntil].
func Confirm(ctx context.Context, st store.Store, names bool) (opened backupfile.Waiting, sequence uint64, _ error) {
	for {
		hold, version, _, err := records.Get(ctx, st, policy.KindHold, apikind.Singleton)
		var next policy.Hold
		if !names {
			next.NewAddressesUntil = hold.NewAddressesUntil
		}
		isOpen := !hold.AwaitsConfirmation() && next.NewAddressesUntil.Equal(hold.NewAddressesUntil)
		if records.IgnoreCorrupt(err) != nil || err == nil && isOpen {
			return backupfile.Waiting{}, 0, err
		}
		tx := records.Tx{Transaction: store.Transaction{Essential: true}}
		records.Put(&tx, policy.KindHold, apikind.Singleton, version, next)
		if err := tx.Commit(ctx, st); store.AsConflict(err) == nil {
			return waitingFor(hold), tx.Sequence, err
		}
	}
}
