package ownership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kinds of documents that other packages key by service name, and that can outlast the name's owner.
const (
	KindPolicy    = "policy"
	KindContract  = "contract"
	KindExposure  = "exposure"
	KindOverrides = "overrides"
	KindExport    = "export" // to other regions
)

// Claim adds to tx the writes that reserve a service name for source. Commit them together with the
// service's first record; they conflict with any concurrent claim or release. The error wraps ErrTaken
// if another source owns the name.
//
// Every new service, pool and job gets its name here, so this decides what it finds under that name:
//   - A registered service that has settings keeps them, and its name, while it has no instances.
//   - A name that is still exposed for an earlier service is refused.
//   - A policy with failover that was set while the name had no service stays, with its contract.
//   - Any other policy, contract or override is deleted.
func Claim(ctx context.Context, st store.Store, tx *records.Tx, service, source string) error {
	r, version, found, err := records.Get[Record](ctx, st, Kind, service)
	if err != nil {
		return err
	}
	if found && r.Source != source {
		return takenError(service, r.Source, source)
	}
	if !found {
		s, err := readSettings(ctx, st, service)
		if err != nil {
			return err
		}
		if err := s.checkAvailable(source); err != nil {
			return err
		}
		s.handOver(tx, source)
	}
	tx.Put(Kind, service, version, Record{Service: service, Source: source})
	return nil
}

// Reclaim is like [Claim], for a deployed service that replaces one whose deletion is not finished.
func Reclaim(ctx context.Context, st store.Store, tx *records.Tx, service string) error {
	s, err := readSettings(ctx, st, service)
	if err == nil {
		delete(s.policy.fields, "failover") // it is the deleted service's
		s.handOver(tx, Host)
	}
	return err
}

// ClaimForDeletion adds to tx the write that reserves a name while the deploy controller deletes what
// remains under it. It reports false, and adds nothing, if the name has an owner of another kind.
func ClaimForDeletion(ctx context.Context, st store.Store, tx *records.Tx, service string) (bool, error) {
	r, version, found, err := records.Get[Record](ctx, st, Kind, service)
	if err != nil || found && r.Source != Host {
		return false, err
	}
	tx.Put(Kind, service, version, Record{Service: service, Source: Host})
	return true, nil
}

// FormerOwner returns the source whose settings keep others from claiming a name that has no owner, or "".
func FormerOwner(ctx context.Context, st store.Store, service string) (string, error) {
	s, err := readSettings(ctx, st, service)
	return s.formerOwner(), err
}

// IsVacant reports whether a name is free: no service in this region has it, and no registered service keeps it
// while it has no instances. If it is free, failover reports whether its policy sends requests to other regions.
func IsVacant(ctx context.Context, st store.Store, service string) (vacant, failover bool, err error) {
	if owner, err := Owner(ctx, st, service); err != nil || owner != "" {
		return false, false, err
	}
	s, err := readSettings(ctx, st, service)
	return s.formerOwner() != Lease, s.policy.has("failover"), err
}

func takenError(service, owner, source string) error {
	switch {
	case owner == Job:
		return errcode.New(errcode.Invalid, "choose another name, or change the job with: fairlead job deploy "+service,
			"%s %w as a job", service, ErrTaken)
	case owner == Host && source == Job:
		return errcode.New(errcode.Invalid, "choose another name", "%s %w as a service or worker pool", service, ErrTaken)
	case owner == Orchestrator:
		return errcode.New(errcode.Invalid,
			"choose another name; or, once it has no instances, free the name with: fairlead source unshare "+service,
			"%s %w as a discovered service", service, ErrTaken)
	}
	return errcode.New(errcode.Invalid, "choose another name; to list the names in use, run: fairlead get",
		"%s %w as a %s service", service, ErrTaken, DescribeSource(owner))
}

// document is a record whose type belongs to another package. A corrupt one has no fields.
type document struct {
	key     store.Key
	version uint64 // zero if it does not exist
	fields  map[string]json.RawMessage
}

func readDocument(ctx context.Context, st store.Store, key store.Key) (document, error) {
	stored, err := st.Get(ctx, key)
	d := document{key: key, version: stored.Version}
	if errors.Is(err, store.ErrNotFound) {
		return d, nil
	}
	_ = json.Unmarshal(stored.Body, &d.fields)
	return d, err
}

func (d document) exists() bool { return d.version != 0 }

func (d document) has(field string) bool {
	return d.fields[field] != nil && string(d.fields[field]) != "null"
}

func (d document) put(tx *records.Tx) { tx.Put(d.key.Kind, d.key.Name, d.version, d.fields) }

func (d document) delete(tx *records.Tx) {
	if d.exists() {
		tx.Add(store.Write{Key: d.key, Unconditional: true, Delete: true})
	}
}

func (d document) dropOwner(tx *records.Tx) {
	if d.has("owner") {
		delete(d.fields, "owner")
		d.put(tx)
	}
}

// settings is what the store has under a service name, besides the records of its source.
type settings struct {
	service                                                   string
	policy, contract, exposure, overrides, export, registered document
	exposedFor                                                string // the exposure's source
}

func readSettings(ctx context.Context, st store.Store, service string) (s settings, err error) {
	for kind, d := range map[string]*document{
		KindPolicy: &s.policy, KindContract: &s.contract, KindExposure: &s.exposure,
		KindOverrides: &s.overrides, KindExport: &s.export, kindRegisteredSettings: &s.registered,
	} {
		if *d, err = readDocument(ctx, st, store.Key{Kind: kind, Name: service}); err != nil {
			return settings{}, err
		}
	}
	s.service = service
	_ = json.Unmarshal(s.exposure.fields["source"], &s.exposedFor) // absent if exposed before any instance
	return s, nil
}

func (s settings) formerOwner() string {
	// The other sources delete a service's export with the service.
	if s.export.exists() || s.registered.exists() && (s.policy.exists() || s.contract.exists()) {
		return cmp.Or(s.exposedFor, Lease)
	}
	return s.exposedFor
}

// checkAvailable returns an error if the settings keep source from taking a name that has no owner.
func (s settings) checkAvailable(source string) error {
	switch former := s.formerOwner(); {
	case former == Lease && source == Lease:
		return nil
	case former == Lease:
		return errcode.New(errcode.Invalid, "choose another name, or first delete its settings with: fairlead delete "+s.service,
			"%s %w as a registered service that has no instances now", s.service, ErrTaken)
	case former != "", s.exposure.has("external") && (source == Host || source == Job):
		return errcode.New(errcode.Invalid, "choose another name, or first run: fairlead unexpose "+s.service,
			"%s %w as the exposed name of another service", s.service, ErrTaken)
	}
	return nil
}

// handOver adds to tx the writes that give the name's new owner only the settings that are meant for it.
func (s settings) handOver(tx *records.Tx, source string) {
	keep := s.policy.has("failover") && !s.policy.has(leftoverField) || source == Lease && s.formerOwner() == Lease
	if !keep {
		s.policy.delete(tx)
		s.contract.delete(tx)
	} else if source == Host || source == Job { // an owner's grant must not give access to a new workload's secrets
		s.policy.dropOwner(tx)
	}
	if keep && source == Lease && (s.policy.exists() || s.contract.exists()) {
		tx.Add(store.Write{Key: s.registered.key, Unconditional: true, Body: []byte("{}")})
	} else {
		s.registered.delete(tx)
	}
	if source != Lease { // an override outlasts the restart of a registered service's only instance
		s.overrides.delete(tx)
	}
	if s.exposure.has("external") && s.exposedFor == "" {
		s.exposure.fields["source"] = json.RawMessage(`"` + source + `"`)
		s.exposure.put(tx)
	} else {
		tx.RequireVersion(KindExposure, s.service, s.exposure.version)
	}
}

// leftoverField marks the policy of a deleted service, until someone sets the policy again.
const leftoverField = "leftover"

// DropPolicyOwner returns the store write, if one is needed, that removes the owner from a service's policy, and
// keeps that from the name's next service. Commit it with the deletion of the service: the policy outlives it for
// a while, or for good if it has failover, and that owner's users would keep their access to the name.
func DropPolicyOwner(ctx context.Context, st store.Store, service string) ([]store.Write, error) {
	var tx records.Tx
	policy, err := readDocument(ctx, st, store.Key{Kind: KindPolicy, Name: service})
	if policy.has("failover") {
		delete(policy.fields, "owner")
		policy.fields[leftoverField] = json.RawMessage("true")
		policy.put(&tx)
	} else {
		policy.dropOwner(&tx)
	}
	return tx.Writes, cmp.Or(err, tx.Err())
}
