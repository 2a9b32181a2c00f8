package audit

import (
	"context"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// call holds the record of a call in progress. It is safe for concurrent use.
type call struct {
	mu        sync.Mutex
	record    Record
	writes    map[string]store.Write // by transaction ID, because a retry must have the same content
	committed bool
	skipped   bool
	forwarded bool
}

type callsKey struct{}

func callsIn(ctx context.Context) []*call {
	calls, _ := ctx.Value(callsKey{}).([]*call)
	return calls
}

func edit(ctx context.Context, f func(*call)) {
	for _, c := range callsIn(ctx) {
		c.mu.Lock()
		f(c)
		c.mu.Unlock()
	}
}

// Annotate changes the record of the call in ctx, if there is one. Use it before the call's commit,
// for facts that the request does not contain.
func Annotate(ctx context.Context, f func(*Record)) { edit(ctx, func(c *call) { f(&c.record) }) }

// Skip omits the record of the call in ctx, unless the call commits a change or is denied.
func Skip(ctx context.Context) { edit(ctx, func(c *call) { c.skipped = true }) }

// Forwarded omits the record of the call in ctx, because the leader records the call.
func Forwarded(ctx context.Context) { edit(ctx, func(c *call) { c.forwarded = true }) }

// Detach returns a context whose commits carry no record. Use it for a commit that only prepares a
// call's effect.
func Detach(ctx context.Context) context.Context { return Batch(ctx) }

// Batch returns a copy of ctx for a commit that holds the effects of several requests.
func Batch(ctx context.Context, requests ...context.Context) context.Context {
	var calls []*call
	for _, request := range requests {
		for _, c := range callsIn(request) {
			if !slices.Contains(calls, c) {
				calls = append(calls, c)
			}
		}
	}
	return context.WithValue(ctx, callsKey{}, calls)
}

// writeFor returns the write to add to a transaction, or false if another transaction has stored it.
func (c *call) writeFor(transactionID string) (store.Write, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w, ok := c.writes[transactionID]
	if ok || c.committed {
		return w, ok
	}
	r := c.record
	r.Result, r.Committed = OK, true
	c.writes[transactionID] = r.write()
	return c.writes[transactionID], true
}

// Store adds the record of the call in a context to the first change that is committed with that context.
type Store struct{ store.Store }

// Apply implements [store.Store].
func (s Store) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	calls := callsIn(ctx)
	if len(calls) == 0 || len(txn.Writes) == 0 {
		return s.Store.Apply(ctx, txn)
	}
	txn.Essential = txn.Essential || txn.OnlyDeletes() // deletions must still work on a full disk
	txn.Writes = slices.Clip(txn.Writes)
	for _, c := range calls {
		if w, ok := c.writeFor(txn.ID); ok {
			txn.Writes = append(txn.Writes, w)
		}
	}
	result, err := s.Store.Apply(ctx, txn)
	if err == nil {
		edit(ctx, func(c *call) { c.committed = true })
	}
	return result, err
}
