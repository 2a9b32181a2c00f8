package proxy

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/netip"
	"os/user"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miekg/dns"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
)

// SplitNetwork returns the address of a machine's name server, and the half of its network that is for names.
func SplitNetwork(network netip.Prefix) (nameServer netip.AddrPort, names netip.Prefix) {
	server, half := network.Addr().As4(), network.Addr().As4()
	server[3] += 53
	half[network.Bits()/8] |= 0x80 >> (network.Bits() % 8)
	return netip.AddrPortFrom(netip.AddrFrom4(server), 53), netip.PrefixFrom(netip.AddrFrom4(half), network.Bits()+1)
}

// MachineConfig configures a Machine. Only Workloads and Pods are optional, and only Pods needs
// OpenAgent, ViewsDir and InboundPorts.
type MachineConfig struct {
	// Network is divided by [SplitNetwork]. Without Pods, it must be a loopback network.
	Network netip.Prefix
	// NamesDir records the names that programs have looked up. Several processes may share it.
	NamesDir string
	// Workloads is as in [agent.Config]. With Pods, callers are identified by their addresses instead.
	Workloads map[uint32]string
	Pods      *Pods
	Source    string // of the pods' cluster
	// Credential is the agent's. Instances accept it if their policy allows any of the agent's workloads, so
	// only the Machine keeps the others out.
	Credential credential.Source
	// Certificates has those of the workloads, for the services that limit callers by path.
	Certificates *agent.Certificates
	NewReporter  func(authz.Caller) func(*pb.ReportOutcomesRequest)
	Revoked      *identity.RevocationList
	// OpenAgent returns an agent that has a workload's identity, and caches its views in a directory in ViewsDir.
	OpenAgent func(workload, dir string, own credential.Source) (*agent.Agent, error)
	ViewsDir  string
	// InboundPorts is the range of the node's ports, inclusive, on which the proxy may accept mutual TLS for pods.
	InboundPorts [2]int
}

// Machine serves programs that Fairlead did not start, on ordinary sockets at the services' addresses.
type Machine struct {
	p            *Proxy
	cfg          MachineConfig
	id           string // identifies the process to a predecessor
	nameServer   netip.AddrPort
	resolverUser string // the ID of the user of systemd-resolved, which looks up names for all others
	listeners    *listeners
	runtime      *runtimePods    // nil without Pods
	ctx          context.Context // of the calls
	waiting      atomic.Int32    // lookups and connections from addresses that no pod has yet

	mu       sync.Mutex
	callers  map[callerID]*machineCaller
	refusals logthrottle.Throttle
}

type callerID struct {
	downstream.Identity
	group *podGroup // nil except for the pods of a Kubernetes runtime
}

type machineCaller struct {
	*Caller
	queries atomic.Int32 // in progress, over UDP
	used    time.Time
	stop    context.CancelFunc
}

// ServeMachine takes lookups and connections in the background until accepting is done. If an earlier process
// has the same sockets, it gets no more of them. Calls go on until ctx is done.
func (p *Proxy) ServeMachine(ctx, accepting context.Context, cfg MachineConfig) (*Machine, error) {
	m := &Machine{p: p, cfg: cfg, id: rand.Text(), ctx: ctx, callers: map[callerID]*machineCaller{}}
	m.nameServer, _ = SplitNetwork(cfg.Network)
	if u, err := user.Lookup("systemd-resolve"); err == nil {
		m.resolverUser = u.Uid
	}
	if cfg.Pods != nil {
		if err := addLocalRoute(cfg.Network); err != nil {
			return nil, errcode.New(errcode.Invalid, "give the agent the node's network and NET_ADMIN", "cannot add a route for %s: %w", cfg.Network, err)
		}
	}
	m.listeners = newListeners(accepting, m)
	var podsChanged <-chan struct{}
	if cfg.Pods != nil {
		m.runtime, podsChanged = &runtimePods{m: m, pods: map[string]*runtimePod{}, groups: map[string]*podGroup{}, ports: map[string]*nodePort{}}, cfg.Pods.changed
		m.runtime.refresh()
		m.runtime.pruneViews()
	}
	m.listeners.refresh() // before the name server, whose answer makes a predecessor close its sockets
	if _, err := m.listeners.open(m.nameServer); err != nil {
		return nil, err
	}
	conn, err := sharedSockets().ListenPacket(ctx, "udp4", m.nameServer.String())
	if err == nil {
		err = preferSuccessor(conn.(syscall.Conn))
	}
	if err != nil {
		return nil, listenError(m.nameServer, err)
	}
	context.AfterFunc(accepting, func() { _ = conn.SetReadDeadline(time.Now()) })
	p.connections.Go(func() { m.serveLookups(accepting, conn.(*net.UDPConn)) })
	go func() {
		for tick, prune := time.Tick(time.Second), time.Tick(time.Hour); ctx.Err() == nil; {
			select {
			case <-prune:
				if m.runtime != nil {
					m.runtime.pruneViews()
				}
			case <-podsChanged:
			case <-tick:
				m.listeners.refresh()
			}
			if m.runtime != nil {
				m.runtime.refresh()
			}
			m.dropIdleCallers()
		}
	}()
	return m, nil
}

// Superseded reports whether another process now gets the lookups and connections. It sends the name server
// an empty datagram, which that answers with its ID.
func (m *Machine) Superseded() bool {
	conn, err := net.Dial("udp4", m.nameServer.String())
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(forwardTimeout))
	_, _ = conn.Write(nil) // if it fails, so does the read
	id := make([]byte, len(m.id))
	_, err = conn.Read(id)
	return err == nil && string(id) != m.id
}

func (m *Machine) serveLookups(accepting context.Context, conn *net.UDPConn) {
	var queries sync.WaitGroup
	defer conn.Close()
	defer queries.Wait()
	for packet := make([]byte, maxQuerySize); accepting.Err() == nil; {
		n, from, err := conn.ReadFromUDPAddrPort(packet)
		if q := new(dns.Msg); err == nil && n == 0 && (from.Addr().IsLoopback() || from.Addr() == m.nameServer.Addr()) {
			_, _ = conn.WriteToUDPAddrPort([]byte(m.id), from) // see Superseded
		} else if err == nil && q.Unpack(slices.Clone(packet[:n])) == nil && !q.Response {
			queries.Add(1)
			m.withCaller(syscall.IPPROTO_UDP, from, m.nameServer, func(c *machineCaller) {
				defer queries.Done()
				if c != nil && c.queries.Load() < maxQueries {
					c.queries.Add(1)
					queries.Go(func() {
						defer c.queries.Add(-1)
						c.respondTo(conn, q, net.UDPAddrFromAddrPort(from))
					})
				}
			})
		}
	}
}

// serve passes a connection to its workload's Caller.
func (m *Machine) serve(conn *net.TCPConn, to netip.AddrPort) {
	m.withCaller(syscall.IPPROTO_TCP, conn.RemoteAddr().(*net.TCPAddr).AddrPort(), to, func(c *machineCaller) {
		switch {
		case c == nil:
			splice.Reset(conn)
		case to == m.nameServer:
			c.ServeLookupStream(conn)
		default:
			c.Connect(conn, to)
		}
	})
}

// A pod can start before Kubernetes reports its address. These limit the wait for that.
const maxPodWait, maxWaiting = 10 * time.Second, 1024

// withCaller calls f with the Caller of a socket, or with nil if it may not use the proxy. It does not block.
func (m *Machine) withCaller(protocol uint8, from, to netip.AddrPort, f func(*machineCaller)) {
	id, err := m.identify(protocol, from, to)
	if !errors.Is(err, errUnknownPod) || m.waiting.Load() >= maxWaiting {
		f(m.caller(id, from, err))
		return
	}
	m.waiting.Add(1)
	m.p.connections.Go(func() {
		defer m.waiting.Add(-1)
		for deadline := time.Now().Add(maxPodWait); err != nil && time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
			id, err = m.identify(protocol, from, to)
		}
		f(m.caller(id, from, err))
	})
}

func (m *Machine) identify(protocol uint8, from, to netip.AddrPort) (id callerID, err error) {
	if id.Identity = m.p.cfg.Self; m.runtime != nil {
		return m.runtime.identify(from.Addr().Unmap())
	}
	uid, known, err := socketOwner(protocol, from, to)
	if err != nil || known && to == m.nameServer && strconv.Itoa(int(uid)) == m.resolverUser {
		return id, err
	}
	// Every user needs outside names. A program that has sent its data and closed its socket has no user.
	if id.Workload, err = agent.WorkloadOf(m.cfg.Workloads, uid); !known || err != nil && to == m.nameServer {
		id.Workload, id.Anonymous, err = agent.AnonymousWorkload, true, nil
	}
	return id, err
}

// caller returns the Caller of an identity. Given the error of identify, it logs that and returns nil.
func (m *Machine) caller(id callerID, from netip.AddrPort, err error) *machineCaller {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		if m.p.metrics.unidentified.WithLabelValues().Inc(); m.refusals.RecordFailure(time.Now()) {
			m.p.cfg.Log.Warn("refused an unidentified caller", "from", from, "error", err, "hint", errcode.HintOf(err))
		}
		return nil
	}
	if m.callers[id] == nil {
		send := m.cfg.NewReporter(id.Caller)
		cfg := CallerConfig{Identity: id.Identity, Listen: m.listeners.listen, Report: func(r *pb.ReportOutcomesRequest) {
			if id.Anonymous { // its calls are demand, but not evidence
				r.Rows = nil
				for _, u := range r.GetUnsent() { // without its successes, these would seem to be all of its calls
					u.Abandoned = 0
				}
			}
			send(r)
		}}
		if m.cfg.Pods != nil {
			cfg.KubernetesDomain = m.cfg.Pods.table.Load().Domains[from.Addr().Unmap()]
			cfg.KubernetesSource = m.cfg.Source
		}
		if !id.Anonymous || m.cfg.Workloads == nil { // otherwise it could be a user who is not allowed
			cfg.MTLS = m.newWorkloadClient(id.Workload)
		}
		ctx, stop := context.WithCancel(m.ctx)
		if id.group != nil {
			if err := id.group.configure(ctx, m, &cfg); err != nil {
				m.p.cfg.Log.Error("cannot subscribe to views for a workload", "caller", id.String(), "error", err)
				stop()
				return nil
			}
		}
		m.callers[id] = &machineCaller{Caller: m.p.NewCaller(cfg), stop: stop}
		go m.callers[id].Run(ctx)
	}
	m.callers[id].used = time.Now()
	return m.callers[id]
}

// callerIdle is how long a workload without connections keeps its Caller. That of a runtime's pods
// lasts as long as they do, so that their cache stays current.
const callerIdle = 10 * time.Minute

func (m *Machine) dropIdleCallers() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, c := range m.callers {
		if c.open.Load() > 0 {
			c.used = time.Now()
		}
		ended := time.Since(c.used) > callerIdle
		if g := id.group; g != nil {
			ended = time.Since(g.seen) > exitGrace || time.Since(g.seen) > time.Second && time.Since(c.used) > time.Second
		}
		if ended {
			c.stop()
			delete(m.callers, id)
		}
	}
}
