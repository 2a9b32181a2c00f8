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
	docs, sequence, err := rd.Store.List(ctx, store.Query{Kind: service.KindGateway.Name})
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
	cs := &service.ClusterState{}
	if !rd.AssessHosts(cs) {
		if err := rd.readHosts(ctx, cs, corrupt); err != nil {
			return nil, err
		}
	}
	cs.Gateways = service.KnownGateways(gateways, rd.Gateways.States(), math.MaxInt64)
	cs.Incarnation, cs.Sequence = rd.Store.Incarnation(), sequence
	cs.GatewayByHost, cs.StaleCallers = service.GatewaysByHost(cs.Gateways), rd.StaleCallers
	return cs, nil
}

// readHosts fills in the stored hosts and their latest reports. It adds unreadable records to corrupt.
func (rd *Reader) readHosts(ctx context.Context, cs *service.ClusterState, corrupt *[]service.CorruptRecord) error {
	docs, _, err := rd.Store.List(ctx, store.Query{Kind: service.KindHost.Name})
	if err != nil {
		return err
	}
	cs.Hosts, cs.Draining, cs.Revoked, cs.Expired = map[string]fleet.HostState{}, map[string]bool{}, map[string]bool{}, map[string]bool{}
	retired := map[string]bool{} // keyed by host name
	for _, d := range docs {
		doc, ok := decode[fleet.Host](d, corrupt)
		if !ok {
			continue
		}
		h := doc.Value
		retired[h.Name], cs.Draining[h.Name] = h.Retired, h.Draining && !h.Retired
		if rd.Revocations.Contains(identity.ID{Role: identity.Host, Name: h.Name}) {
			cs.Revoked[h.Name] = true
		}
	}
	cs.Retired = func(host string) bool { return retired[host] }
	byService := map[string][]fleet.Instance{}
	for _, h := range rd.Hosts.States() {
		cs.Hosts[h.Name] = h
		for _, i := range h.Instances {
			i.Host, i.Zone = cmp.Or(i.Host, h.Name), cmp.Or(i.Zone, h.Zone)
			byService[i.Service] = append(byService[i.Service], i)
		}
	}
	reports := make(map[string]*service.Reports, len(byService))
	for name, instances := range byService {
		reports[name] = service.NewReports(instances)
	}
	none := service.NewReports(nil)
	cs.Reports = func(name string) *service.Reports { return cmp.Or(reports[name], none) }
	cs.ExpireRevokedHosts()
	return nil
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
	gateways := map[string]connectionStatus{}
	for _, g := range rd.Gateways.States() {
		gateways[g.Name] = connectionStatus{g.Connected, g.SinceLastSeen}
	}
	out := rd.hostConnectivityWarnings(ctx)
	if known, err := records.List(ctx, rd.Store, service.KindGateway, ""); err == nil && needsGateway {
		names := make([]string, 0, len(known))
		for _, g := range known {
			names = append(names, g.Name)
		}
		out = append(out, warnIfNoneConnected("gateway", "traffic cannot be routed", names, gateways)...)
	}
	return out
}

func (rd *Reader) hostConnectivityWarnings(ctx context.Context) []string {
	cs, err := rd.ClusterState(ctx)
	if err != nil {
		return nil
	}
	hosts := map[string]connectionStatus{}
	for name, h := range cs.Hosts {
		if h.Connected {
			return nil
		}
		hosts[name] = connectionStatus{sinceLastSeen: h.SinceLastSeen}
	}
	known, err := rd.ActiveHosts(ctx)
	if err != nil {
		return nil
	}
	names := make([]string, 0, len(known))
	for _, h := range known {
		names = append(names, h.Name)
	}
	return warnIfNoneConnected("host", "instances cannot start", names, hosts)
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
