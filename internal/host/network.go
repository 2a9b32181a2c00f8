package host

import (
	"context"
	"encoding/json"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// network describes an instance to its network and to the agent.
func (l *launcher) network(r instanceRecord) (n instancenet.Config, err error) {
	t := r.Assignment.Template
	a := fleet.Attachment{
		Instance: r.ID, Workload: r.Assignment.Service, Revision: r.Assignment.Revision, Identity: l.certs.CacheDir(certHolder(r.Assignment)),
		Application: t.Application, Aliases: t.ServiceAliases, BlockOutbound: t.BlockOutbound, Preview: t.Preview, Container: t.IsContainer(),
		NetworkSocket: process.NetworkSocket(l.ref(r).StateDir),
	}
	n = instancenet.Config{
		Advertised: l.cfg.Advertise, Agent: l.cfg.AgentSocket, Names: l.cfg.AgentSocket != "" && !l.cfg.NoIntercept,
		Access: instancenet.Access{Loopback: t.HasHostAccess(workload.AccessLoopback), Metadata: t.HasHostAccess(workload.AccessMetadata)},
	}
	n.Access.Blocked = t.BlockOutbound
	if t.IsContainer() {
		n.Access.Ports = l.fairleadPorts(r)
	} else {
		n.SharedPorts = l.cfg.sharedPorts()
	}
	if r.BackendPort != 0 {
		a.Backend, a.InboundPort, a.HTTP1 = l.ref(r).Addr.String(), r.Port, t.EffectiveProtocol() == view.HTTP
	}
	if r.TunnelPort != 0 {
		a.Tunnel, a.InboundPort = tunnelOf(t), r.TunnelPort
	}
	if a.InboundPort != 0 {
		n.Inbound = netip.AddrPortFrom(l.cfg.Advertise, uint16(a.InboundPort))
	}
	n.Hello, err = json.Marshal(a)
	return n, err
}

// fairleadPorts returns the ports on the machine's loopback address that an instance needs: those in its variables, and
// those through which a resolver wakes a service. All of them authenticate their clients.
func (l *launcher) fairleadPorts(r instanceRecord) (ports []uint16) {
	servers := []string{l.instanceAPI.Addr()}
	if !r.Assignment.Template.BlockOutbound { // the others lead to any service
		servers = slices.Concat(servers, l.relays.viewServers(r.ID), l.gateways())
	}
	for _, server := range servers {
		host, text, _ := net.SplitHostPort(server)
		port, err := strconv.ParseUint(text, 10, 16)
		if err == nil && (host == "127.0.0.1" || host == "localhost") {
			ports = append(ports, uint16(port))
		}
	}
	return ports
}

// sharedPorts returns SharedPorts without those of instances and of the instance API, which a process could otherwise
// take while their owners restart.
func (c Config) sharedPorts() []instancenet.PortRange {
	ranges := instancenet.Without(c.SharedPorts, instancenet.PortRange{First: uint16(c.PortFirst), Last: uint16(c.PortLast)})
	api := instanceapi.ProtectedPorts
	return instancenet.Without(ranges, instancenet.PortRange{First: uint16(api[0]), Last: uint16(api[1])})
}

// probeDialer returns how the host connects to an instance for a probe.
func (inst *instance) probeDialer() netprobe.Dial {
	network := driver.NetworkOf(inst.proc)
	if network == nil {
		return netprobe.DefaultDial
	}
	return func(ctx context.Context, _, _ string) (net.Conn, error) { return network.DialPort(ctx, 0) }
}

// hasLocalClient is [driver.Networked.HasLocalClient], or false if the instance has no network of its own.
func (inst *instance) hasLocalClient(state sockdiag.State) bool {
	network := driver.NetworkOf(inst.proc)
	return network != nil && network.HasLocalClient(state)
}

// hasAbandonedRequest reports whether the instance still has a connection open that its client has closed.
func (inst *instance) hasAbandonedRequest() bool {
	return process.HasHalfClosedConnection(inst.addr) || inst.hasLocalClient(sockdiag.CloseWait)
}
