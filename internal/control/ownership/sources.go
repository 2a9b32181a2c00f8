package ownership

import (
	"cmp"
	"context"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// SourceRolloutKind names the records of moves between a service's sources, which package rollout declares.
const SourceRolloutKind = "source-rollout"

// ownerOf returns the owner of a name that lists the sources s, and is not deployed.
func ownerOf(s policy.Sources) string {
	if s.Has(policy.KubernetesSource, policy.AWSSource, policy.RegisteredSource, policy.DeployedSource) {
		return Sources
	}
	return Static
}

// claimListed is [Claim] for a service that lists its sources.
func claimListed(tx *records.Tx, service, source string, listed policy.Sources, owner Record, ownerVersion uint64) error {
	switch {
	case source == Lease && listed.Has(policy.RegisteredSource):
		return nil
	case source == Host && listed.Has(policy.DeployedSource):
		records.Put(tx, Kind, service, ownerVersion, Record{Service: service, Source: Host})
		return nil
	case source != Host && source != Lease:
		return takenError(service, owner.Source, source)
	}
	return errcode.New(errcode.Invalid,
		"choose another name, or add a source of the type "+DescribeSource(source)+" to it; see docs/reference/sources.md",
		"%s %w as a %s service, and lists no %s source", service, ErrTaken, DescribeSource(ownerOf(listed)), DescribeSource(source))
}

// SetSources adds to tx the writes that store a service's sources and reserve its name for them. The list
// must not be empty. A deployed service, and one that has registered instances, must list that source.
func SetSources(ctx context.Context, st store.Store, tx *records.Tx, service string, next policy.Sources) error {
	r, version, found, err := records.Get(ctx, st, Kind, service)
	_, sourcesVersion, _, sourcesErr := records.Get(ctx, st, policy.KindSources, service)
	if err = cmp.Or(err, records.IgnoreCorrupt(sourcesErr)); err != nil {
		return err
	}
	owner := ownerOf(next)
	switch {
	case r.Source == Job, r.Source == Orchestrator && next.OnlyEndpoints():
		return takenError(service, r.Source, owner)
	case r.Source == Host && !next.Has(policy.DeployedSource), r.Source == Lease && !next.Has(policy.RegisteredSource):
		return errcode.New(errcode.Invalid, "add the source {name: NAME, "+DescribeSource(r.Source)+": {}}, or first remove those instances; "+
			"`fairlead delete "+service+"` removes deployed ones",
			"%s %w as a %s service, and its sources must include those instances", service, ErrTaken, DescribeSource(r.Source))
	case r.Source == Host:
		owner = Host
	case !found:
		s, err := readSettings(ctx, st, service)
		heir := owner
		if s.formerOwner() == Lease && next.Has(policy.RegisteredSource) {
			heir = Lease
		}
		if err = cmp.Or(err, s.checkAvailable(heir)); err != nil {
			return err
		}
		s.handOver(tx, heir)
	}
	records.Put(tx, Kind, service, version, Record{Service: service, Source: owner})
	records.Put(tx, policy.KindSources, service, sourcesVersion, next)
	return nil
}

// RemoveSources adds to tx the writes that delete a service's list of sources. heir, such as Host, keeps
// the name. If it is empty, the service ends.
func RemoveSources(ctx context.Context, st store.Store, tx *records.Tx, service, heir string) error {
	_, version, _, err := records.Get(ctx, st, Kind, service)
	if err != nil {
		return err
	}
	tx.Add(removeSources(service)...)
	if heir != "" {
		records.Put(tx, Kind, service, version, Record{Service: service, Source: heir})
		return nil
	}
	disown, err := DropPolicyOwner(ctx, st, service)
	tx.Delete(Kind, service, version)
	tx.Add(append(disown, DeleteExport(service), DeleteOverrides(service))...)
	return err
}

func removeSources(service string) []store.Write {
	return []store.Write{
		records.Removal(policy.KindSources, service),
		{Key: store.Key{Kind: SourceRolloutKind, Name: service}, Unconditional: true, Delete: true},
	}
}

// Outlives reports whether a service continues after its deployment is deleted, because it lists other
// sources. It then keeps its name, settings, exposure, export and overrides. If that cannot be read, the
// service is assumed to continue.
func Outlives(ctx context.Context, st store.Store, service string) bool {
	listed, _, _, err := records.Get(ctx, st, policy.KindSources, service)
	return listed.External() || err != nil
}

// ReleaseDeployed returns the store writes that end a deleted deployment's hold on its name. Commit them
// with the deletion of its desired state.
func ReleaseDeployed(ctx context.Context, st store.Store, service string) ([]store.Write, error) {
	var tx records.Tx
	listed, version, _, err := records.Get(ctx, st, policy.KindSources, service)
	if err != nil {
		return nil, err
	}
	if listed.External() {
		records.Put(&tx, policy.KindSources, service, version, listed) // conflicts with a change of the list
		records.Overwrite(&tx, Kind, service, Record{Service: service, Source: Sources})
		tx.Add(resource.Forget(resource.WorkloadMember, service))
		return tx.Writes, tx.Err()
	}
	if listed.Declared() {
		tx.Add(removeSources(service)...)
	}
	disown, err := DropPolicyOwner(ctx, st, service)
	tx.Add(append(disown, Release(service), store.Write{Key: RegisteredSettingsKey(service), Delete: true, Unconditional: true})...)
	err = cmp.Or(err, Unroute(ctx, st, &tx, service))
	return tx.Writes, err
}
