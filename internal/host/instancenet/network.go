package instancenet

import (
	"context"
	"io"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// Network relays an instance's traffic for as long as this process runs.
type Network struct {
	cfg       Config
	ns        *Namespace
	relays    relays
	agent     *agentLink // nil if the host has none
	outbound  *outbound
	publisher *publisher
	inbound   *port // nil unless the instance has mutual TLS
}

// sockets holds what the relay has in the namespace.
type sockets struct {
	syns      synLog
	inject    injector
	listeners []net.Listener
	datagrams []*net.UDPConn
	lookups   *net.UDPConn // nil unless the instance has Names
	closures  *sockdiag.Closures
}

// Start sets up an empty namespace and begins to relay. It tells log about traffic that it refuses. After an error,
// the process should exit.
func Start(ns *Namespace, cfg Config, log io.Writer) (*Network, error) {
	s, err := prepare(ns, cfg)
	if err != nil {
		return nil, err
	}
	n := &Network{cfg: cfg, ns: ns}
	b := &border{cfg: cfg, workloadAt: localport.Workload, mayCall: n.mayCall, log: log, reported: map[netip.AddrPort]bool{}}
	n.outbound = &outbound{border: b, inject: s.inject, relays: &n.relays, opening: map[flow]*attempt{}}
	n.publisher = &publisher{cfg: cfg, ns: ns, relays: &n.relays, closed: make(chan struct{}, 1), open: map[netip.AddrPort]*port{}}
	if cfg.Agent != "" {
		n.startAgentLink(s.lookups)
	}
	if cfg.Inbound.IsValid() {
		if n.inbound, err = openPort(cfg.Inbound, localport.Server{Workload: cfg.Workload}, n.passInbound); err != nil {
			return nil, err
		}
	}
	requests, err := unixsock.Listen("unixpacket", cfg.ControlSocket)
	if err != nil {
		return nil, err
	}
	go unixsock.Serve(requests, n.answer)
	go n.publisher.run()
	go s.closures.Notify(n.publisher.closed)
	go s.syns.each(n.outbound.begin)
	for _, l := range s.listeners {
		go acceptEach(l, n.passOutbound)
	}
	udp := &datagrams{border: b, inject: s.inject, flows: map[flow]*net.UDPConn{}}
	for _, conn := range s.datagrams {
		go udp.serve(conn)
	}
	return n, nil
}

// Check returns the reason why this process cannot give an instance a network, if any. The process should then exit.
func Check() error {
	ns, err := NewNamespace()
	if err != nil {
		return err
	}
	if _, err := prepare(ns, Config{Names: true}); err != nil {
		return err
	}
	_, err = ns.listeners(0)
	return err
}

// prepare configures the namespace, and opens the relay's sockets in it.
func prepare(ns *Namespace, cfg Config) (*sockets, error) {
	machine, err := machineAddresses()
	if err != nil {
		return nil, err
	}
	stacks, s := planStacks(cfg, machine), new(sockets)
	return s, ns.do(func() error {
		if err := configureLinks(stacks); err != nil {
			return err
		}
		if err := s.open(cfg, stacks); err != nil {
			return err
		}
		return installRules(cfg, stacks)
	})
}

// open must run in the namespace.
func (s *sockets) open(cfg Config, stacks []stack) (err error) {
	ctx := context.Background()
	for _, stack := range stacks {
		l, err := listenerWith(stack.transparent).Listen(ctx, "tcp", stack.relay.String())
		if err != nil {
			return err
		}
		conn, err := listenerWith(stack.transparent, stack.originalDestination).ListenPacket(ctx, "udp", stack.relay.String())
		if err != nil {
			return err
		}
		s.listeners, s.datagrams = append(s.listeners, l), append(s.datagrams, conn.(*net.UDPConn))
	}
	if cfg.Names {
		// The option lets a program that is a name server still bind to all addresses.
		conn, err := listenerWith(option{unix.SOL_SOCKET, unix.SO_REUSEADDR}).ListenPacket(ctx, "udp", NameServer.String())
		if err != nil {
			return err
		}
		s.lookups = conn.(*net.UDPConn)
	}
	if s.inject, err = openInjector(stacks); err != nil {
		return err
	}
	if s.syns, err = openSYNLog(); err != nil {
		return err
	}
	s.closures, err = sockdiag.WatchClosures(cfg.Target.Port())
	return err
}

func (n *Network) startAgentLink(lookups *net.UDPConn) {
	n.agent = &agentLink{path: n.cfg.Agent, hello: n.cfg.Hello, queue: make(chan handoff, maxQueued), unsent: &n.relays.unsent}
	if lookups != nil {
		n.agent.lookups = lookups
	}
	go n.agent.run()
}

// mayCall allows every call on a host without an agent, where no policy is known.
func (n *Network) mayCall(ctx context.Context, workload string) error {
	if n.agent == nil {
		return nil
	}
	return n.agent.mayCall(ctx, workload)
}

// passOutbound takes ownership of a connection that the program has opened.
func (n *Network) passOutbound(conn *net.TCPConn) {
	f := flow{from: addressOf(conn.RemoteAddr()), to: addressOf(conn.LocalAddr())}
	switch {
	case n.cfg.Names && f.to == NameServer:
		n.agent.pass([]byte{MessageLookup}, conn)
	case n.cfg.Names && ServiceNetwork.Contains(f.to.Addr()):
		n.agent.pass(callMessage(f.to), conn)
	default:
		n.outbound.finish(f, conn)
	}
}

// passInbound takes ownership of a connection to [Config.Inbound]. Before the TLS handshake, a client takes a reset
// for a refusal, after which it can wait or retry.
func (n *Network) passInbound(conn *net.TCPConn) {
	if target := n.cfg.Target; target.IsValid() {
		if listeners, _ := n.ns.listeners(target.Port()); !accepts(listeners, target) {
			splice.Reset(conn)
			return
		}
	}
	n.agent.pass([]byte{MessageInbound}, conn)
}

// Drain closes the instance's ports on the machine, for its successor to use. It then waits until what the program
// has sent no longer depends on this process, or until ctx is done. The program must have exited.
func (n *Network) Drain(ctx context.Context) {
	n.publisher.stop()
	if n.inbound != nil {
		_ = n.inbound.Close()
	}
	n.relays.drain(ctx)
}
