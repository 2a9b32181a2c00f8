package state

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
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
		mayAnswer := false
		for _, g := range service.KnownGateways(members, rd.Gateways.States(), 0) {
			if serving, persisted := g.TableVersions(); !current(serving) || !current(persisted) {
				pending = append(pending, g.Name)
				mayAnswer = mayAnswer || g.State == nil || g.State.Connected // it has no state until it finds a new leader
			}
		}
		if !mayAnswer || !retry.Sleep(ctx, 20*time.Millisecond) {
			return pending, nil
		}
	}
}

// gatewayArrivalTime is how long a leader waits after a restore for the gateways that the store has no record of.
const gatewayArrivalTime = 30 * time.Second

// ReasonGatewayUnreported is the reason code for a change that cannot yet be checked against the routes that a restore has lost.
const ReasonGatewayUnreported = "GatewayUnreported"

// CheckLostRoutesKnown returns an error while a gateway may have routes that a recent restore has lost, and that the
// leader does not know yet. epoch is the leader's. A standby cannot tell, and asks for the leader.
func (rd *Reader) CheckLostRoutesKnown(ctx context.Context, epoch uint64) error {
	lost, _, _, err := records.Get(ctx, rd.Store, service.KindRestore, service.RestoreName)
	if err != nil || !lost.AwaitsGateways() {
		return records.IgnoreCorrupt(err)
	}
	const refusal = "cannot change routes, host names or TCP ports yet: the store was restored, and "
	cluster := rd.Leader.ClusterState()
	if cluster == nil || epoch == 0 {
		return errcode.New(errcode.Unavailable, "send the request to the leader", refusal+"only the leader knows which routes gateways have").
			WithReason(rpcauth.ReasonLeaderRequired)
	}
	if wait := gatewayArrivalTime - cluster.TermAge; wait > 0 {
		return errcode.New(errcode.Conflict, fmt.Sprintf("try again in %.0f s, or ask an administrator to make the change", math.Ceil(wait.Seconds())),
			refusal+"gateways may still be connecting").WithReason(ReasonGatewayUnreported)
	}
	members, err := records.List(ctx, rd.Store, service.KindGateway, "")
	for _, g := range service.KnownGateways(members, rd.Gateways.States(), 0) {
		serving, _ := g.TableVersions()
		unrecorded := g.State != nil && slices.ContainsFunc(slices.Collect(maps.Values(g.State.Denials)), func(d string) bool { return d != "" })
		if unrecorded || routing.PrecedesRestore(serving, epoch) {
			return errcode.New(errcode.Conflict, "try again once it has connected, or ask an administrator to make the change or retire the gateway",
				refusal+"gateway %s has not reported which routes it has", g.Name).WithReason(ReasonGatewayUnreported)
		}
	}
	return err
}

// LostAddresses returns the host names and TCP ports that are reserved after a restore, by service and then address.
// See [service.LostPeriod.Reserved].
func (rd *Reader) LostAddresses(ctx context.Context) (map[string]map[string]routing.LostAddress, error) {
	gateways := rd.Gateways.States() // first, because a report may be stored and then withdrawn
	stored, err := records.List(ctx, rd.Store, service.KindLostAddresses, "")
	restore, _, _, restoreErr := records.Get(ctx, rd.Store, service.KindRestore, service.RestoreName)
	return restore.Reserved(stored, gateways), cmp.Or(err, records.IgnoreCorrupt(restoreErr))
}

// ReasonRecentRestore is the reason code for a host name or TCP port that a scoped user cannot add yet after a restore.
const ReasonRecentRestore = "RecentRestore"

// CheckNoRecentRestore returns an error for a day after a restore. An address that seems free may then be another team's,
// because gateways do not know every name, and may have been lost too. what names the address in the message.
func (rd *Reader) CheckNoRecentRestore(ctx context.Context, what string) error {
	lost, _, _, err := records.Get(ctx, rd.Store, service.KindRestore, service.RestoreName)
	if err != nil || !lost.AwaitsGateways() {
		return records.IgnoreCorrupt(err)
	}
	return errcode.New(errcode.Forbidden, "ask an administrator to make this change, or wait until a day after the restore",
		"cannot add %s yet: the store was restored at %s, and a lost change may have given that to another team", what, lost.End().UTC().Format(time.RFC3339)).
		WithReason(ReasonRecentRestore)
}

// RequiresMTLS reports whether the region gives every new revision of a service mutual TLS.
func (rd *Reader) RequiresMTLS(ctx context.Context) (bool, error) {
	r, _, _, err := records.Get(ctx, rd.Store, authz.KindMode, authz.ModeRecordName)
	return r.MTLS, records.IgnoreCorrupt(err)
}
