package peering

import (
	"context"
	"encoding/json"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// RecordedRegion returns the region that a store belongs to, without choosing one for a new store.
func RecordedRegion(ctx context.Context, s store.Getter) (string, error) {
	var r regionRecord
	doc, err := s.Get(ctx, regionKey)
	if err == nil {
		err = json.Unmarshal(doc.Body, &r)
	}
	return r.Name, err
}
