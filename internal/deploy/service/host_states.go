package service

import (
	"cmp"
	"fmt"
)

// ZoneLimits maps each evacuated zone to the percentage of its usual traffic that it admits.
type ZoneLimits map[string]int

// Withheld returns the percentage of its usual traffic that the zone does not receive.
func (l ZoneLimits) Withheld(zone string) int {
	if percent, limited := l[zone]; limited {
		return 100 - percent
	}
	return 0
}

// Reachable reports whether the gateway is connected and recently seen, so that its acknowledgements
// are current.
func (g KnownGateway) Reachable() bool { return g.State != nil && g.State.Connected && !g.Stale() }

// GatewaysByHost maps each host to a reachable gateway that reports a connection from it.
func GatewaysByHost(gateways []KnownGateway) map[string]string {
	out := map[string]string{}
	for _, g := range gateways {
		if !g.Reachable() {
			continue
		}
		for _, host := range g.State.ConnectedHosts {
			out[host] = g.Name
		}
	}
	return out
}

// ReachableOnlyVia names a gateway that can reach the host although the control plane cannot, or
// returns "". Such a host's instances keep serving, but cannot be stopped or replaced.
func (cs *ClusterState) ReachableOnlyVia(host string) string {
	if h := cs.Hosts[host]; h.Reachable() || h.Left || cs.Revoked[host] {
		return ""
	}
	return cs.GatewayByHost[host]
}

// Lost reports whether the host is considered gone: it is retired or revoked, or has been out of
// contact with the control plane for too long and no gateway is connected to it.
func (cs *ClusterState) Lost(host string) bool { return cs.Expired[host] || cs.IsRetired(host) }

// IsRetired reports whether an operator removed the host from the cluster and it has not reconnected.
func (cs *ClusterState) IsRetired(host string) bool {
	return cs.Retired[host] && !cs.Hosts[host].Connected
}

// ExpireRevokedHosts marks hosts whose identity was revoked as lost, since they cannot reconnect.
// Call it while building the ClusterState, after Hosts and Expired are filled.
func (cs *ClusterState) ExpireRevokedHosts() {
	for name := range cs.Revoked {
		cs.Expired[name] = true
		if h, seen := cs.Hosts[name]; seen {
			h.Connected = false // its stream may not be closed yet
			cs.Hosts[name] = h
		}
	}
}

// RevokedHostAdvice returns the message for a host that is revoked but not retired.
func RevokedHostAdvice(host string) string {
	return fmt.Sprintf(
		"host %s is revoked. Stop its processes, then run `fairlead cluster hosts retire %[1]s`.", host)
}

// HostUnreachable reports whether a host that should be running is in contact with neither the
// control plane nor a gateway.
func (cs *ClusterState) HostUnreachable(host string) bool {
	h := cs.Hosts[host]
	return !h.Reachable() && !h.Left && !cs.IsRetired(host) && !cs.Revoked[host] && cs.ReachableOnlyVia(host) == ""
}

// AwaitsHost reports whether a new leader has not heard from a host, and it is too early to call that a fault.
func (cs *ClusterState) AwaitsHost(host string) bool {
	h := cs.Hosts[host]
	return cs.HostsArriving && cs.HostUnreachable(host) || h.Reachable() && !h.Reported
}

// Avoiding returns cs with placement using the given hosts only as a last resort.
func (cs *ClusterState) Avoiding(hosts map[string]bool) *ClusterState {
	next := *cs
	next.Avoided = hosts
	return &next
}

// CanStopOn reports whether a stop can complete now. The processes of a retired host are assumed to have exited.
func (cs *ClusterState) CanStopOn(host string) bool {
	return cs.Hosts[host].Connected || cs.IsRetired(host)
}

// DrainReason returns why instances must move off the host, or "" if it is not draining.
func (cs *ClusterState) DrainReason(host string) string {
	switch {
	case cs.Hosts[host].Leaving:
		return "shutting down"
	case cs.Draining[host]:
		return "drain requested"
	}
	return ""
}

// UnschedulableReason returns why a reachable host cannot accept new instances, or "" if it can.
func (cs *ClusterState) UnschedulableReason(host string) string {
	return cmp.Or(cs.DrainReason(host), cs.Hosts[host].UnschedulableReason)
}

// MaxListedHosts limits the hosts that a message names.
const MaxListedHosts = 10
