package resource

import (
	"context"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// KindMember holds the set of manifests that created a workload or secret, by KIND/NAME. A resource has
// that in its [Meta].
var KindMember = kind.New[string]("set-member")

// The kinds of members that are not resources.
const (
	WorkloadMember = "Workload" // a service, pool or job
	SecretMember   = "Secret"
)

// Forget returns the write that takes a workload or secret out of its set. Commit it with its deletion.
func Forget(kind, name string) store.Write { return records.Removal(KindMember, kind+"/"+name) }

// DeferredPrune records what `apply --prune` found to be no longer declared. Those objects are deleted by a
// second request, after the apply's rollouts have succeeded, because the old revisions may still need them.
type DeferredPrune struct {
	Set      string   `json:"set"`
	Obsolete []string `json:"obsolete"` // KIND/NAME
}

// KindDeferredPrune holds deferred prunes under the random token that the first request returns and the
// second presents. A later apply of the set deletes the record, which cancels the prune.
var KindDeferredPrune = kind.New[DeferredPrune]("deferred-prune")

// CancelPrunes deletes the deferred prunes that an apply of set makes obsolete. It returns the one with the
// given token, or nil if it is not among them.
func CancelPrunes(ctx context.Context, s store.Store, set, token string) (found *DeferredPrune, _ error) {
	docs, _, err := s.List(ctx, store.Query{Kind: KindDeferredPrune.Name})
	var tx records.Tx
	for _, d := range docs {
		if p, err := KindDeferredPrune.Decode(d.Body); err != nil || related(p.Set, set) {
			if tx.DeleteDocument(d); err == nil && d.Name == token {
				found = &p
			}
		}
	}
	if err != nil || len(tx.Writes) == 0 {
		return nil, err
	}
	return found, tx.Commit(ctx, s)
}

// InSet reports whether the set named member, which is a path, is set or is below it.
func InSet(member, set string) bool { return set != "" && strings.HasPrefix(member+"/", set+"/") }

// NextSet returns the set that may prune an object after the set applied has written it. Only the set
// that created an object may, and none may once an unrelated set has declared it too.
func NextSet(current, applied string, created bool) string {
	switch {
	case created, InSet(current, applied):
		return applied
	case applied == "", InSet(applied, current):
		return current
	}
	return ""
}

// related reports whether two sets can have a manifest in common.
func related(a, b string) bool { return a == b || InSet(a, b) || InSet(b, a) }
