package host

import (
	"net/netip"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// An instance's tunnel is a port of the host whose mutual TLS connections go to the agent, and from there to the
// instance's further ports. If its own address has mutual TLS, that serves as the tunnel too.

// tunnelOf describes to the agent where the tunnel of an instance may lead.
func tunnelOf(t workload.Template) fleet.Tunnel {
	if !t.HasTunnel() {
		return fleet.Tunnel{}
	}
	return fleet.Tunnel{Ports: t.FurtherPorts, All: t.AllPorts, Callers: t.AllPortsCallers}
}

// hasOwnTunnelPort reports whether the instance has claimed a second port for its tunnel.
func (r instanceRecord) hasOwnTunnelPort() bool { return r.TunnelPort != 0 && r.TunnelPort != r.Port }

// claimTunnelPort returns the port for the tunnel of a slot's next process, or zero if it has none. Like claimPort, it
// prefers the previous one.
func (sv *supervisor) claimTunnelPort(s *slot, r instanceRecord) (int, error) {
	t := r.Assignment.Template
	if !t.HasTunnel() {
		return 0, nil
	}
	if t.ServesMTLS() {
		return r.Port, nil
	}
	previous := sv.table.record(s).TunnelPort
	if previous != 0 && sv.reclaimPort(r, previous) == nil {
		return previous, nil
	}
	port, err := sv.ports.Claim(r.ID)
	if err != nil {
		return 0, err
	}
	return port, sv.files.savePorts(s, r.Assignment, func(rec *slotRecord) { rec.TunnelPort = port })
}

func (sv *supervisor) releaseTunnelPort(r instanceRecord) {
	if !r.hasOwnTunnelPort() {
		return
	}
	if err := sv.ports.Release(r.TunnelPort, r.ID, time.Now()); err != nil {
		sv.log.Error("cannot release an instance's port", "instance", r.ID, "error", err)
	}
}

// tunnelAddr returns the address of the instance's tunnel.
func (inst *instance) tunnelAddr() netip.AddrPort {
	return netip.AddrPortFrom(inst.addr.Addr(), uint16(inst.rec.TunnelPort))
}
