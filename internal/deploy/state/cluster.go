package state

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// ClusterState returns the stored hosts and gateways with their latest reports.
func (rd *Reader) ClusterState(ctx context.Context) (*service.ClusterState, error) {
	return rd.readClusterState(ctx, new([]service.CorruptRecord))
}

// readClusterState returns the state of all hosts and gateways. It adds unreadable records to corrupt.
func (rd *Reader) readClusterState(ctx context.Context, corrupt *[]service.CorruptRecord) (*service.ClusterState, error) {
	docs, _, err := rd.Store.List(ctx, store.Query{Kind: service.KindGateway})
	if err != nil {
		return nil, err
	}
	var gateways []service.Gateway
	for _, d := range docs {
		// A gateway whose record is corrupt is still a member, and may be using any route.
		g, _ := decode[service.Gateway](d, corrupt)
		g.Value.Name = d.Name
		gateways = append(gateways, g.Value)
	}
	docs, sequence, err := rd.Store.List(ctx, store.Query{Kind: service.KindHost})
	if err != nil {
		return nil, err
	}
	var hosts []fleet.Host
	for _, d := range docs {
		if h, ok := decode[fleet.Host](d, corrupt); ok {
			hosts = append(hosts, h.Value)
		}
	}
	cs := rd.assembleHostState(hosts)
	cs.Gateways = service.KnownGateways(gateways, rd.Gateways.States(), math.MaxInt64)
	cs.Incarnation, cs.Sequence = rd.Store.Incarnation(), sequence
	cs.GatewayByHost, cs.StaleCallers = service.GatewaysByHost(cs.Gateways), rd.StaleCallers
	return cs, nil
}

// assembleHostState combines the stored hosts with their latest reports. The result has no gateways.
func (rd *Reader) assembleHostState(storedHosts []fleet.Host) *service.ClusterState {
	cs := &service.ClusterState{
		Hosts: map[string]fleet.HostState{}, Instances: map[string][]fleet.Instance{}, ByService: map[string][]fleet.Instance{},
		Draining: map[string]bool{}, Revoked: map[string]bool{}, Expired: map[string]bool{},
	}
	retired := map[string]bool{} // keyed by host name
	for _, h := range storedHosts {
		retired[h.Name] = h.Retired
		if rd.Revocations.Contains(identity.ID{Role: identity.Host, Name: h.Name}) {
			cs.Revoked[h.Name] = true
		}
		cs.Draining[h.Name] = h.Draining && !h.Retired
	}
	cs.Retired = func(host string) bool { return retired[host] }
	for _, h := range rd.Hosts.States() {
		cs.Hosts[h.Name] = h
		for _, i := range h.Instances {
			i.Host, i.Zone = cmp.Or(i.Host, h.Name), cmp.Or(i.Zone, h.Zone)
			cs.Instances[i.Slot] = append(cs.Instances[i.Slot], i)
			cs.ByService[i.Service] = append(cs.ByService[i.Service], i)
		}
	}
	rd.AssessHosts(cs)
	cs.ExpireRevokedHosts()
	return cs
}

// ActiveHosts returns the hosts that no operator has removed, ordered by name.
func (rd *Reader) ActiveHosts(ctx context.Context) ([]fleet.Host, error) {
	known, err := records.List[fleet.Host](ctx, rd.Store, service.KindHost, "")
	return slices.DeleteFunc(known, func(h fleet.Host) bool { return h.Retired }), err
}

// ConnectivityWarnings warns if no host or no gateway is connected. It ignores store errors.
func (rd *Reader) ConnectivityWarnings(ctx context.Context, needsGateway bool) []string {
	if rd.Standby != nil && rd.Standby() {
		return nil
	}
	hosts := map[string]connectionStatus{}
	for _, h := range rd.Hosts.States() {
		hosts[h.Name] = connectionStatus{h.Connected, h.SinceLastSeen}
	}
	gateways := map[string]connectionStatus{}
	for _, g := range rd.Gateways.States() {
		gateways[g.Name] = connectionStatus{g.Connected, g.SinceLastSeen}
	}
	var out []string
	if known, err := rd.ActiveHosts(ctx); err == nil {
		names := make([]string, 0, len(known))
		for _, h := range known {
			names = append(names, h.Name)
		}
		out = append(out, warnIfNoneConnected("host", "instances cannot start", names, hosts)...)
	}
	if known, err := records.List[service.Gateway](ctx, rd.Store, service.KindGateway, ""); err == nil && needsGateway {
		names := make([]string, 0, len(known))
		for _, g := range known {
			names = append(names, g.Name)
		}
		out = append(out, warnIfNoneConnected("gateway", "traffic cannot be routed", names, gateways)...)
	}
	return out
}

type connectionStatus struct {
	connected     bool
	sinceLastSeen time.Duration
}

// warnIfNoneConnected returns a warning if no entry in statuses is connected. role is "host" or
// "gateway". consequence says what does not work as a result.
func warnIfNoneConnected(role, consequence string, registeredNames []string, statuses map[string]connectionStatus) []string {
	for _, s := range statuses {
		if s.connected {
			return nil
		}
	}
	if len(registeredNames) == 0 {
		return []string{fmt.Sprintf("no %s has joined, so %s; to add one: fairlead token create --role %s", role, consequence, role)}
	}
	for i, n := range registeredNames {
		if s, ok := statuses[n]; ok {
			registeredNames[i] = fmt.Sprintf("%s was last seen %s ago", n, s.sinceLastSeen.Round(time.Second))
		} else {
			registeredNames[i] = n + " has not connected since the control plane started"
		}
	}
	return []string{fmt.Sprintf("no %s is connected, so %s: %s", role, consequence, strings.Join(registeredNames, ", "))}
}
