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
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

var kindRegion = kind.InCluster[regionRecord]()

var regionKey = records.Key(kindRegion, "region")

type regionRecord struct {
	Name string `json:"name"`
	// TrustDomain applies unless the CA's certificate names one. Empty means the default.
	TrustDomain string `json:"trustDomain,omitempty"`
}

func newRecord(name string) regionRecord { return regionRecord{name, identity.RegionTrustDomain(name)} }

// TrustDomain returns the trust domain that the cluster has, or will have after [Ensure]. It stores nothing.
func TrustDomain(ctx context.Context, s store.Store, requestedName string) (string, error) {
	r, _, found, err := records.Get(ctx, s, kindRegion, regionKey.Name)
	if err != nil {
		return "", fmt.Errorf("cannot determine the cluster's region: %w", err)
	}
	if !found {
		r = newRecord(requestedName)
	}
	return r.TrustDomain, nil
}

// Ensure returns the cluster's region. A new cluster stores requestedName as its region. In an
// existing cluster, requestedName must be empty or match the stored name.
func Ensure(ctx context.Context, s store.Store, requestedName string) (string, error) {
	doc, err := s.Get(ctx, regionKey)
	if errors.Is(err, store.ErrNotFound) {
		doc.Body, _ = json.Marshal(newRecord(requestedName)) // cannot fail
		_, err = s.Apply(ctx, store.Transaction{ID: rand.Text(), Writes: []store.Write{{Key: regionKey, Body: doc.Body}}})
		if conflict := store.AsConflict(err); conflict != nil { // another replica was first
			doc, err = conflict.Current, nil
		}
	}
	var r regionRecord
	if err == nil {
		err = json.Unmarshal(doc.Body, &r)
	}
	if err != nil {
		return "", fmt.Errorf("cannot determine the cluster's region: %w", err)
	}
	if requestedName != "" && requestedName != r.Name {
		return "", errcode.New(errcode.Invalid, "omit --region, or create a new cluster for the other region",
			"cannot change the region from %q to %q: it is fixed when the cluster first starts", r.Name, requestedName)
	}
	return r.Name, nil
}
