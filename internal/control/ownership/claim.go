package ownership

import (
	"cmp"
	"context"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Names of kinds that other packages declare, and whose records can outlast the owner of their service.
const (
	ContractKind = "contract"
	ExportKind   = "export" // to other regions
)

// Claim adds to tx the writes that reserve a service name for source. Commit them together with the
// service's first record; they conflict with any concurrent claim or release. The error wraps ErrTaken
// if another source owns the name.
//
// Every new service, pool and job gets its name here, so this decides what it finds under that name:
//   - A registered service that has settings keeps them, and its name, while it has no instances.
//   - A name that is still exposed for an earlier service is refused.
//   - Settings that were declared while the name had no service stay.
//   - Any other policy, contract or override is deleted.
//   - Routes keep only a declared service, and a registered one, which loses its name while it has no instances.
func Claim(ctx context.Context, st store.Store, tx *records.Tx, service, source string) error {
	r, version, found, err := records.Get(ctx, st, Kind, service)
	if err != nil {
		return err
	}
	listed, listedVersion, _, err := records.Get(ctx, st, policy.KindSources, service)
	if err != nil {
		return err
	}
	if listed.Declared() {
		tx.RequireVersion(policy.KindSources, service, listedVersion)
		return claimListed(tx, service, source, listed, r, version)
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
		if s.handOver(tx, source); source != Lease && !s.awaitsService() {
			if err := Unroute(ctx, st, tx, service); err != nil {
				return err
			}
		}
	}
	records.Put(tx, Kind, service, version, Record{Service: service, Source: source})
	return nil
}

// Reclaim is like [Claim], for a deployed service that replaces one whose deletion is not finished.
func Reclaim(ctx context.Context, st store.Store, tx *records.Tx, service string) error {
	if listed, _, _, err := records.Get(ctx, st, policy.KindSources, service); err != nil || listed.Declared() {
		return err // the list of sources, and the settings, were not deleted
	}
	s, err := readSettings(ctx, st, service)
	if err == nil {
		s.policy.Failover = nil // it is the deleted service's
		tx.Add(resource.Forget(resource.WorkloadMember, service))
		s.handOver(tx, Host)
		err = Unroute(ctx, st, tx, service)
	}
	return err
}

// ClaimForDeletion adds to tx the write that reserves a name while the deploy controller deletes what
// remains under it. It reports false, and adds nothing, if the name has an owner of another kind.
func ClaimForDeletion(ctx context.Context, st store.Store, tx *records.Tx, service string) (bool, error) {
	r, version, found, err := records.Get(ctx, st, Kind, service)
	if err != nil || found && r.Source != Host {
		return false, err
	}
	records.Put(tx, Kind, service, version, Record{Service: service, Source: Host})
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
	return s.formerOwner() != Lease, s.policy.Failover != nil || s.policyCorrupt, err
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
			"choose another name; or, once it has no instances, free the name with: fairlead delete service/"+service,
			"%s %w as a discovered service", service, ErrTaken)
	}
	return errcode.New(errcode.Invalid, "choose another name; to list the names in use, run: fairlead get",
		"%s %w as a %s service", service, ErrTaken, DescribeSource(owner))
}

// settings is what the store has under a service name, besides the records of its source. A corrupt
// record has its kind's default value.
type settings struct {
	service                        string
	policy                         policy.Policy
	exposure                       policy.Exposure
	policyVersion, exposureVersion uint64 // zero if there is no such record
	policyCorrupt                  bool
	has                            map[string]bool // by the name of each other kind
}

func readSettings(ctx context.Context, st store.Store, service string) (s settings, _ error) {
	var policyErr, exposureErr error
	s.service, s.has = service, map[string]bool{}
	s.policy, s.policyVersion, _, policyErr = records.Get(ctx, st, policy.Kind, service)
	s.policyCorrupt = policyErr != nil
	s.exposure, s.exposureVersion, _, exposureErr = records.Get(ctx, st, policy.KindExposure, service)
	for _, name := range []string{ContractKind, ExportKind, policy.KindOverride.Name, kindRegisteredSettings.Name, KindDeclared.Name, KindSettings.Name} {
		_, err := st.Get(ctx, store.Key{Kind: name, Name: service})
		if s.has[name] = err == nil; err != nil && !errors.Is(err, store.ErrNotFound) {
			return s, err
		}
	}
	return s, cmp.Or(records.IgnoreCorrupt(policyErr), records.IgnoreCorrupt(exposureErr))
}

// awaitsService reports whether the settings were made for whichever service takes the name.
func (s settings) awaitsService() bool {
	return s.has[KindDeclared.Name] || s.policy.Failover != nil && !s.policy.Leftover
}

// HasSettings reports whether a name that has no owner has settings that are still in use.
func HasSettings(ctx context.Context, st store.Store, service string) (bool, error) {
	s, err := readSettings(ctx, st, service)
	return s.awaitsService() || s.formerOwner() != "" || s.exposureVersion != 0 || s.policy.Failover != nil, err
}

func (s settings) configured() bool { return s.policyVersion != 0 || s.has[ContractKind] }

// remove adds to tx the deletion of the service's records of the named kinds, if they exist.
func (s settings) remove(tx *records.Tx, kinds ...string) {
	for _, name := range kinds {
		if s.has[name] {
			tx.Add(store.Write{Key: store.Key{Kind: name, Name: s.service}, Unconditional: true, Delete: true})
		}
	}
}

func (s settings) formerOwner() string {
	// The other sources delete a service's export with the service.
	if s.has[ExportKind] || s.has[kindRegisteredSettings.Name] && s.configured() {
		return cmp.Or(s.exposure.Source, Lease)
	}
	return s.exposure.Source
}

// checkAvailable returns an error if the settings keep source from taking a name that has no owner.
func (s settings) checkAvailable(source string) error {
	switch former := s.formerOwner(); {
	case former == Lease && source == Lease:
		return nil
	case former == Lease:
		return errcode.New(errcode.Invalid, "choose another name, or first delete its settings with: fairlead delete "+s.service,
			"%s %w as a registered service that has no instances now", s.service, ErrTaken)
	case former != "", s.exposure.External && (source == Host || source == Job):
		return errcode.New(errcode.Invalid, "choose another name, or first run: fairlead set "+s.service+" exposure-",
			"%s %w as the exposed name of another service", s.service, ErrTaken)
	}
	return nil
}

// handOver adds to tx the writes that give the name's new owner only the settings that are meant for it.
func (s settings) handOver(tx *records.Tx, source string) {
	keep := s.awaitsService() || source == Lease && s.formerOwner() == Lease
	s.remove(tx, KindDeclared.Name)
	switch {
	case !keep:
		if s.remove(tx, ContractKind, KindSettings.Name); s.policyVersion != 0 {
			tx.Add(records.Removal(policy.Kind, s.service))
		}
	case (source == Host || source == Job) && s.policy.Owner != "":
		s.policy.Owner = "" // an owner's grant must not give access to a new workload's secrets
		records.Put(tx, policy.Kind, s.service, s.policyVersion, s.policy)
	}
	if keep && source == Lease && s.configured() {
		records.Overwrite(tx, kindRegisteredSettings, s.service, struct{}{})
	} else {
		s.remove(tx, kindRegisteredSettings.Name)
	}
	if source != Lease { // an override outlasts the restart of a registered service's only instance
		s.remove(tx, policy.KindOverride.Name)
	}
	if s.exposure.External && s.exposure.Source == "" {
		s.exposure.Source = source
		records.Put(tx, policy.KindExposure, s.service, s.exposureVersion, s.exposure)
	} else {
		tx.RequireVersion(policy.KindExposure, s.service, s.exposureVersion)
	}
}

// DropPolicyOwner returns the store writes that remove a service from its set and the owner from its policy, and
// keep that from the name's next service. Commit it with the deletion of the service: the policy outlives it for
// a while, or for good if it has failover, and that owner's users would keep their access to the name.
func DropPolicyOwner(ctx context.Context, st store.Store, service string) ([]store.Write, error) {
	var tx records.Tx
	p, version, _, err := records.Get(ctx, st, policy.Kind, service)
	if p.Failover != nil || p.Owner != "" || len(p.Aliases) > 0 {
		p.Owner, p.Aliases, p.Leftover = "", nil, p.Failover != nil
		records.Put(&tx, policy.Kind, service, version, p)
	}
	tx.Add(records.Removal(KindSettings, service), resource.Forget(resource.WorkloadMember, service))
	return tx.Writes, cmp.Or(records.IgnoreCorrupt(err), tx.Err())
}
