package peering

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// KindRemoval has a record with a random name for each removal of a peer. Its value is the region.
var KindRemoval = kind.New[string]("removed-peer")

// Removals holds the regions whose peering has ended since a backup, so that a restore does not trust them again.
type Removals map[string]bool

// Add notes a record of kind [KindRemoval] that the backup lacks, and copies it from the store that is being replaced.
func (r Removals) Add(ctx context.Context, replaced store.Getter, name string, tx *records.Tx) {
	if region, _, found, err := records.Get(ctx, replaced, KindRemoval, name); found && err == nil {
		r[region] = true
		records.Overwrite(tx, KindRemoval, name, region)
	}
}

// IsPeer reports whether a document is the record of a peer, which has the name of its region.
func IsPeer(key store.Key) bool { return key.Kind == kindPeer.Name }

// Apply returns a backup's document as [Manager.RemovePeer] would have left it, or false if that deletes it.
func (r Removals) Apply(d store.Document) (_ store.Document, keep bool) {
	switch d.Kind {
	case kindPeer.Name, kindState.Name, kindView.Name:
		region, _, _ := strings.Cut(d.Name, "/")
		return d, !r[region]
	case kindToken.Name:
		token, _ := kindToken.Decode(d.Body) // a corrupt one cannot be redeemed
		return d, !r[token.Region]
	case KindExport.Name:
		removed := func(region string) bool { return r[region] }
		if e, _ := KindExport.Decode(d.Body); slices.ContainsFunc(e.Spec.GetTo(), removed) {
			e.Spec.To = slices.DeleteFunc(e.Spec.To, removed)
			d.Body, _ = json.Marshal(e) // it has just been decoded
			return d, len(e.Spec.To) > 0
		}
	}
	return d, true
}
