// Package region records the name of a cluster's region. The name is fixed at the first start,
// because clients that have cached endpoints from one region reject updates from any other.
package region

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

var key = store.Key{Kind: "leader", Name: "region"}

type record struct {
	Name string `json:"name"`
}

// Ensure returns the cluster's region, and records the requested one if the cluster is new. An
// empty request accepts the recorded region; any other request must match it.
func Ensure(ctx context.Context, s store.Store, requested string) (string, error) {
	doc, err := s.Get(ctx, key)
	if errors.Is(err, store.ErrNotFound) {
		doc.Body, _ = json.Marshal(record{requested}) // cannot fail
		_, err = s.Apply(ctx, store.Apply{ID: rand.Text(), Writes: []store.Write{{Key: key, Body: doc.Body}}})
		if conflict := store.AsConflict(err); conflict != nil { // another replica was first
			doc, err = conflict.Current, nil
		}
	}
	var r record
	if err == nil {
		err = json.Unmarshal(doc.Body, &r)
	}
	if err != nil {
		return "", fmt.Errorf("cannot determine the cluster's region: %w", err)
	}
	if requested != "" && requested != r.Name {
		return "", errcode.New(errcode.Invalid, "omit --region, or create a new cluster for the other region",
			"cannot change the region from %q to %q: it is fixed when the cluster first starts", r.Name, requested)
	}
	return r.Name, nil
}
