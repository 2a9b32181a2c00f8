package state

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// AccessIndex reads the exposures and policies of the services whose names have the prefix.
func (rd *Reader) AccessIndex(ctx context.Context, prefix string) (*exposure.Index, error) {
	ix := exposure.NewIndex()
	for _, q := range []store.Query{
		{Kind: policy.KindExposure.Name, Prefix: prefix},
		{Kind: policy.Kind.Name, Prefix: prefix},
		{Kind: policy.KindSources.Name, Prefix: prefix},
		{Kind: authz.KindMode.Name},
	} {
		docs, _, err := rd.Store.List(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, d := range docs {
			ix.Put(d.Kind, d.Name, d.Version, d.Body)
		}
	}
	return ix, nil
}

// AccessRecords reads the records that decide how a service can be reached.
func (rd *Reader) AccessRecords(ctx context.Context, name string) (*service.Snapshot, *exposure.Index, error) {
	s, _, _, err := rd.readRecords(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	ix, err := rd.AccessIndex(ctx, name)
	return s, ix, err
}

// Access returns how a service of any source can be reached through gateways.
func (rd *Reader) Access(ctx context.Context, name string) (exposure.Access, error) {
	s, ix, err := rd.AccessRecords(ctx, name)
	if err != nil {
		return exposure.Access{}, err
	}
	return ix.Access(s), nil
}

// AwaitGateways waits until every connected gateway serves and has saved the route table of the
// given store commit, or timeout has passed. It returns the registered gateways that have not.
func (rd *Reader) AwaitGateways(ctx context.Context, sequence uint64, timeout time.Duration) ([]string, error) {
	members, err := records.List(ctx, rd.Store, service.KindGateway, "")
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	current := func(v view.Version) bool { return v.Incarnation == rd.Store.Incarnation() && v.Counter >= sequence }
	for {
		var pending []string
		connected := false
		for _, g := range service.KnownGateways(members, rd.Gateways.States(), 0) {
			if serving, persisted := g.TableVersions(); !current(serving) || !current(persisted) {
				pending = append(pending, g.Name)
				connected = connected || g.State != nil && g.State.Connected
			}
		}
		if !connected || !retry.Sleep(ctx, 20*time.Millisecond) {
			return pending, nil
		}
	}
}

// GatewayUnreportedSinceRestore names a gateway that may have protection that a recent restore has lost, and that the
// store does not record yet. It returns "" if there is none. epoch is the leader's.
func (rd *Reader) GatewayUnreportedSinceRestore(ctx context.Context, epoch uint64) (string, error) {
	lost, _, _, err := records.Get(ctx, rd.Store, service.KindRestore, service.RestoreName)
	if err != nil || !lost.AwaitsGateways() {
		return "", records.IgnoreCorrupt(err)
	}
	members, err := records.List(ctx, rd.Store, service.KindGateway, "")
	for _, g := range service.KnownGateways(members, rd.Gateways.States(), 0) {
		if serving, _ := g.TableVersions(); routing.PrecedesRestore(serving, epoch) {
			return g.Name, nil
		}
		if g.State != nil && slices.ContainsFunc(slices.Collect(maps.Values(g.State.Denials)), func(d string) bool { return d != "" }) {
			return g.Name, nil
		}
	}
	return "", err
}

// LostAddresses returns, by service, the addresses that [service.LostAddresses] reserves or is about to.
func (rd *Reader) LostAddresses(ctx context.Context) (map[string][]string, error) {
	byService := service.OrphanedAddresses(rd.Gateways.States())
	stored, err := records.List(ctx, rd.Store, service.KindLostAddresses, "")
	for _, lost := range stored {
		if byService[lost.Service] == nil && !lost.Expired() {
			byService[lost.Service] = lost.Addresses
		}
	}
	return byService, err
}

// RequiresMTLS reports whether the region gives every new revision of a service mutual TLS.
func (rd *Reader) RequiresMTLS(ctx context.Context) (bool, error) {
	r, _, _, err := records.Get(ctx, rd.Store, authz.KindMode, authz.ModeRecordName)
	return r.MTLS, records.IgnoreCorrupt(err)
}
