package leader

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// Rehearse holds an election for a scratch lease in the store, whose holder has just failed, and returns how
// long that took. It does not affect leadership. Calls must not overlap.
func (e *Elector) Rehearse(ctx context.Context) (time.Duration, error) {
	candidate := Elector{cfg: Config{Store: scratchStore{e.cfg.Store}, ExclusiveStore: e.cfg.ExclusiveStore}}
	for {
		start := time.Now()
		// The winner never renews the lease, and so is the failed holder for the next election.
		if t, err := candidate.campaign(ctx); err != nil || t.reason != reasonFirstElection {
			return time.Since(start), err
		}
	}
}

// scratchStore gives the records of an election other names.
type scratchStore struct{ store.Store }

const scratchPrefix = "rehearsal-"

func (s scratchStore) Get(ctx context.Context, key store.Key) (store.Document, error) {
	key.Name = scratchPrefix + key.Name
	return s.Store.Get(ctx, key)
}

func (s scratchStore) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	txn.Checks, txn.Writes = slices.Clone(txn.Checks), slices.Clone(txn.Writes)
	for i := range txn.Checks {
		txn.Checks[i].Name = scratchPrefix + txn.Checks[i].Name
	}
	for i := range txn.Writes {
		txn.Writes[i].Name = scratchPrefix + txn.Writes[i].Name
	}
	return s.Store.Apply(ctx, txn)
}
