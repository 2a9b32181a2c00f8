package state

import (
	"context"
	"maps"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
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
		{Kind: policy.KindHold.Name},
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

// Reservations returns the reserved host names and TCP ports that are in force.
func (rd *Reader) Reservations(ctx context.Context) ([]service.Reservation, error) {
	all, err := records.List(ctx, rd.Store, service.KindReservation, "")
	for _, r := range all {
		if rd.GatewayWithOrphanedRoute(r.Holder) == "" {
			maps.DeleteFunc(r.Addresses, func(_ string, a service.ReservedAddress) bool { return a.Expired(time.Now()) })
		}
	}
	return all, err
}

// ReasonAddressesHeld is the reason code for a host name or TCP port that a scoped user cannot add yet.
const ReasonAddressesHeld = "RecentRestore"

// CheckNewAddress returns an error until [policy.Hold.NewAddressesUntil]. what names the address in the message.
func (rd *Reader) CheckNewAddress(ctx context.Context, what string) error {
	hold, _, _, err := records.Get(ctx, rd.Store, policy.KindHold, apikind.Singleton)
	if err != nil || time.Now().After(hold.NewAddressesUntil) {
		return records.IgnoreCorrupt(err)
	}
	return errcode.New(errcode.Forbidden,
		"ask an administrator to make this change or to run `fairlead cluster confirm --names`, or wait until "+hold.NewAddressesUntil.UTC().Format(time.RFC3339),
		"cannot add %s yet: the store was restored, and a lost change may have given that to another team", what).WithReason(ReasonAddressesHeld)
}

// RequiresMTLS reports whether the region gives every new revision of a service mutual TLS.
func (rd *Reader) RequiresMTLS(ctx context.Context) (bool, error) {
	r, _, _, err := records.Get(ctx, rd.Store, authz.KindMode, authz.ModeRecordName)
	return r.MTLS, records.IgnoreCorrupt(err)
}
