package enrollment

import (
	"context"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// workloadUID returns the unique ID of a service, pool or job. It creates one if there is none, or if a
// restore has brought back a workload whose ID is revoked.
func (s *Service) workloadUID(ctx context.Context, name string) (_ string, err error) {
	for range 3 {
		uid, version, _, getErr := records.Get(ctx, s.Store, ownership.KindUID, name)
		if records.IgnoreCorrupt(getErr) != nil {
			return "", getErr
		}
		if uid.Value != "" && !s.Revocations.Contains(identity.DeletedID(name, uid.Value)) {
			return uid.Value, nil
		}
		uid = ownership.UID{Value: strings.ToLower(ulid.Make().String())}
		tx := records.Tx{Transaction: store.Transaction{Essential: true}}
		records.Put(&tx, ownership.KindUID, name, version, uid)
		if err = tx.Commit(ctx, s.Store); store.AsConflict(err) == nil {
			return uid.Value, err
		}
	}
	return "", err
}

// deletedSubjects returns the revocation list's entries for recently deleted workloads.
func (s *Service) deletedSubjects(ctx context.Context) (subjects []string, _ error) {
	docs, _, err := s.Store.List(ctx, store.Query{Kind: ownership.KindDeletedUID.Name})
	for _, d := range docs {
		subjects = append(subjects, string(identity.Deleted)+"/"+d.Name)
	}
	return subjects, err
}

// ForgetDeletedWorkloads removes up to 100 records of deleted workloads whose certificates have expired.
func (s *Service) ForgetDeletedWorkloads(ctx context.Context) error {
	return prune(ctx, s.Store, ownership.KindDeletedUID, func(uid ownership.UID) bool {
		return s.Now().Sub(uid.DeletedAt) > identity.DeletedRetention
	})
}
