package state

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// ClusterState returns the state that the leader plans with. On another replica, it has only the stored
// hosts and gateways, and any reports that are left from the replica's last term.
func (rd *Reader) ClusterState(ctx context.Context) (*service.ClusterState, error) {
	if cs := rd.Leader.ClusterState(); cs != nil {
		return cs, nil
	}
	gateways, sequence, err := rd.Store.List(ctx, store.Query{Kind: service.KindGateway.Name})
	if err != nil {
		return nil, err
	}
	hosts, _, err := rd.Store.List(ctx, store.Query{Kind: service.KindHost.Name})
	if err != nil {
		return nil, err
	}
	reports := map[string]fleet.HostState{}
	for _, h := range rd.Hosts.States() {
		reports[h.Name] = h
	}
	cs := &service.ClusterState{
		Observer: service.NewReportsOnly(reports), Hosts: reports, Incarnation: rd.Store.Incarnation(), Sequence: sequence,
		Retired: map[string]bool{}, Draining: map[string]bool{}, Revoked: map[string]bool{}, Expired: map[string]bool{},
	}
	var corrupt []service.CorruptRecord // the leader reports them
	for _, d := range hosts {
		h, _ := decode[fleet.Host](d, &corrupt)
		cs.Retired[d.Name], cs.Draining[d.Name] = h.Value.Retired, h.Value.Draining && !h.Value.Retired
		if rd.Revocations.Contains(identity.ID{Role: identity.Host, Name: d.Name}) {
			cs.Revoked[d.Name] = true
		}
	}
	cs.ExpireRevokedHosts()
	var members []service.Gateway
	for _, d := range gateways {
		// A gateway whose record is corrupt is still a member, and may be using any route.
		g, _ := decode[service.Gateway](d, &corrupt)
		g.Value.Name = d.Name
		members = append(members, g.Value)
	}
	cs.Gateways = service.KnownGateways(members, rd.Gateways.States(), math.MaxInt64)
	cs.GatewayByHost = service.GatewaysByHost(cs.Gateways)
	return cs, nil
}

// ActiveHosts returns the hosts that no operator has removed, ordered by name.
func (rd *Reader) ActiveHosts(ctx context.Context) ([]fleet.Host, error) {
	known, err := records.List(ctx, rd.Store, service.KindHost, "")
	return slices.DeleteFunc(known, func(h fleet.Host) bool { return h.Retired }), err
}

// ConnectivityWarnings warns if no host or no gateway is connected. It ignores store errors.
func (rd *Reader) ConnectivityWarnings(ctx context.Context, needsGateway bool) []string {
	if rd.Standby != nil && rd.Standby() {
		return nil
	}
	out := rd.hostConnectivityWarnings(ctx)
	lastSeen := map[string]time.Duration{}
	for _, g := range rd.Gateways.States() {
		if lastSeen[g.Name] = g.SinceLastSeen; g.Connected {
			return out
		}
	}
	if known, err := records.List(ctx, rd.Store, service.KindGateway, ""); err == nil && needsGateway {
		var names []string
		for _, g := range known {
			names = append(names, g.Name)
		}
		out = append(out, noneConnectedWarning("gateway", "traffic cannot be routed", names, lastSeen))
	}
	return out
}

func (rd *Reader) hostConnectivityWarnings(ctx context.Context) []string {
	cs, err := rd.ClusterState(ctx)
	if err != nil {
		return nil
	}
	lastSeen := map[string]time.Duration{}
	for name, h := range cs.Hosts {
		if h.Connected {
			return nil
		}
		lastSeen[name] = h.SinceLastSeen
	}
	known, err := rd.ActiveHosts(ctx)
	if err != nil {
		return nil
	}
	names := make([]string, 0, len(known))
	for _, h := range known {
		names = append(names, h.Name)
	}
	return []string{noneConnectedWarning("host", "instances cannot start", names, lastSeen)}
}

// noneConnectedWarning describes the registered nodes of a role, none of which is connected.
func noneConnectedWarning(role, consequence string, names []string, lastSeen map[string]time.Duration) string {
	if len(names) == 0 {
		return fmt.Sprintf("no %s has joined, so %s; to add one: fairlead token create --role %s", role, consequence, role)
	}
	for i, n := range names {
		if age, ok := lastSeen[n]; ok {
			names[i] = fmt.Sprintf("%s was last seen %s ago", n, age.Round(time.Second))
		} else {
			names[i] = n + " has not connected since the control plane started"
		}
	}
	return fmt.Sprintf("no %s is connected, so %s: %s", role, consequence, strings.Join(names, ", "))
}
