package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file stores each service's health contract and policy, and records their changes.

// Hints for invalid settings.
const (
	contractHint = "see docs/reference/health-contract.md for the fields"
	policyHint   = "see docs/reference/service-policy.md for the fields"
)

// settingsStore reads and writes services' health contracts and policies.
type settingsStore struct {
	Records store.Store
	Bucket  bucket.Bucket // holds the archived history of edits to contracts and policies
}

// settingsWrite identifies the service to change and the author of the change.
type settingsWrite struct {
	Service, Author string
	// Precondition is checked in the commit, so that a deleted service gets no new settings.
	Precondition store.Check
}

// Contract returns a service's health contract, or the default if none is declared.
func (s *settingsStore) Contract(ctx context.Context, name string) (c eligibility.Contract, declared bool, err error) {
	if c, _, declared, err = records.Get(ctx, s.Records, engine.KindContract, name); declared || err != nil {
		return c, declared, err
	}
	return eligibility.DefaultContract(), false, nil
}

// EffectiveContract is like Contract, but omits self-reports if the service has only static endpoints. The stored
// contract keeps them, for any source that is added later.
func (s *settingsStore) EffectiveContract(ctx context.Context, name string) (eligibility.Contract, error) {
	c, _, err := s.Contract(ctx, name)
	owner, ownerErr := ownership.Owner(ctx, s.Records, name)
	if owner == ownership.Static {
		c = evaluate.ContractFor(c, registry.Static)
	}
	return c, cmp.Or(err, ownerErr)
}

// Policy returns a service's policy, or the default if none is declared.
func (s *settingsStore) Policy(ctx context.Context, name string) (policy.Policy, error) {
	p, _, _, err := records.Get(ctx, s.Records, policy.Kind, name)
	p.Leftover = false
	return p, err
}

// SetContract validates and stores a health contract. explicitSignals is true if the user
// chose the health signals in c.Profile.
func (s *settingsStore) SetContract(ctx context.Context, r settingsWrite, c eligibility.Contract, explicitSignals bool) error {
	owner, err := ownership.Owner(ctx, s.Records, r.Service)
	if err != nil {
		return err
	}
	if owner == ownership.Static && (explicitSignals && c.Profile.Self || len(c.Dependencies) > 0) {
		err = errors.New("static endpoints send no self-reports: remove profile.self and dependencies")
	}
	if err := cmp.Or(err, c.Validate()); err != nil {
		return errcode.New(errcode.Invalid, contractHint, "invalid health contract: %w", err)
	}
	return putWithAudit(ctx, s.Records, r, engine.KindContract, c)
}

// SetPolicy validates and stores a policy. A newly dangerous policy requires force.
func (s *settingsStore) SetPolicy(ctx context.Context, r settingsWrite, p policy.Policy, force bool) error {
	if err := p.Validate(); err != nil {
		return errcode.New(errcode.Invalid, policyHint, "invalid policy: %w", err)
	}
	if p.Readiness == policy.FollowReadiness {
		if owner, err := ownership.Owner(ctx, s.Records, r.Service); err != nil {
			return err
		} else if owner == ownership.Static {
			return errcode.New(errcode.Invalid, "remove readiness, or let the instances register themselves",
				"invalid policy: static endpoints report no readiness to follow")
		}
	}
	old, _ := s.Policy(ctx, r.Service) // a corrupt one is replaced
	if d := slices.DeleteFunc(p.Risks(), func(risk string) bool { return slices.Contains(old.Risks(), risk) }); len(d) > 0 && !force {
		return errcode.New(errcode.Invalid, "use --force to apply it anyway; "+policyHint,
			"unsafe policy: %s", strings.Join(d, "\n"))
	}
	return putWithAudit(ctx, s.Records, r, policy.Kind, p)
}

// normalized returns v as it would be read from the store.
func normalized[T any](k kind.Of[T], v T) T {
	body, _ := json.Marshal(v) // cannot fail for these types
	v, _ = k.Decode(body)
	return v
}

// putWithAudit stores a service's health contract or policy, if that changes it, together with a record of
// the changed fields.
func putWithAudit[T any](ctx context.Context, st store.Store, r settingsWrite, k kind.Of[T], newValue T) error {
	oldValue, version, _, err := records.Get(ctx, st, k, r.Service)
	if records.IgnoreCorrupt(err) != nil {
		return err
	}
	if err == nil && reflect.DeepEqual(normalized(k, oldValue), normalized(k, newValue)) {
		return nil
	}
	change := history.PolicyChange{Service: r.Service, At: time.Now().UTC(), By: r.Author, Kind: k.Name}
	change.Changes = settingsChanges(oldValue, newValue)
	if k.Name == engine.KindContract.Name {
		change.OldContract, _ = json.Marshal(oldValue) // cannot fail
	}
	tx := records.Tx{Transaction: store.Transaction{Checks: []store.Check{r.Precondition}}}
	records.Put(&tx, k, r.Service, version, newValue)
	if source, err := ownership.Owner(ctx, st, r.Service); err != nil {
		return err
	} else if source == ownership.Lease {
		tx.Add(store.Write{Key: ownership.RegisteredSettingsKey(r.Service), Unconditional: true, Body: []byte("{}")})
	}
	records.Put(&tx, history.KindPolicyChange, r.Service+"."+ulid.Make().String(), 0, change)
	return tx.Commit(ctx, st)
}

// Changes returns up to limit recent changes to a service's health contract and policy, oldest first.
func (s *settingsStore) Changes(ctx context.Context, name string, limit int) ([]history.PolicyChange, error) {
	all, err := records.List(ctx, s.Records, history.KindPolicyChange, name+".")
	if err != nil {
		return nil, err
	}
	if len(all) == 0 || len(all) >= history.MaxStoredPolicyChanges { // otherwise none were archived
		// The query for health transitions reads the same archive files and reports unreadable ones.
		_ = history.NewArchive(s.Bucket).Read(ctx, name, func(docs []history.ArchivedDocument) bool {
			for _, d := range docs {
				var p history.PolicyChange
				if d.Kind == history.KindPolicyChange.Name && json.Unmarshal(d.Body, &p) == nil {
					all = append(all, p)
				}
			}
			return len(all) < limit
		})
	}
	slices.SortStableFunc(all, func(x, y history.PolicyChange) int { return x.At.Compare(y.At) })
	return all[max(0, len(all)-limit):], nil
}

func settingsChanges(oldValue, newValue any) (out []history.FieldChange) {
	fields := func(v any) (byName map[string]json.RawMessage) {
		body, _ := json.Marshal(v) // neither step can fail for these types
		_ = json.Unmarshal(body, &byName)
		return byName
	}
	before, after := fields(oldValue), fields(newValue)
	both := maps.Clone(before)
	maps.Copy(both, after)
	for _, field := range slices.Sorted(maps.Keys(both)) {
		if x, y := string(before[field]), string(after[field]); x != y {
			out = append(out, history.FieldChange{Field: field, Old: withoutHashes(x), New: withoutHashes(y)})
		}
	}
	return out
}
