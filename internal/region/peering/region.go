package peering

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file records the name of a cluster's region. The name is fixed at the first start,
// because clients that have cached endpoints from one region reject updates from any other.

var kindRegion = kind.InCluster[regionRecord]()

var regionKey = records.Key(kindRegion, "region")

type regionRecord struct {
	Name string `json:"name"`
	// TrustDomain applies unless the CA's certificate names one. Empty means the default.
	TrustDomain string `json:"trustDomain,omitempty"`
}

func newRecord(name string) regionRecord { return regionRecord{name, identity.RegionTrustDomain(name)} }

// TrustDomain returns the trust domain that the cluster has, or will have after [EnsureRegion]. It stores nothing.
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

// EnsureRegion returns the cluster's region. A new cluster stores requestedName as its region. In an
// existing cluster, requestedName must be empty or match the stored name.
func EnsureRegion(ctx context.Context, s store.Store, requestedName string) (string, error) {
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
