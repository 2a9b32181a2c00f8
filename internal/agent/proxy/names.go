package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	zone = naming.InternalDomain + "."
	// shortZone is the first search domain of an instance (see instancenet.ResolvConf). It differs from zone so that a
	// short name, which its resolver completes, can be told from a full one.
	shortZone = "short." + zone
	// ttlSeconds is short although addresses never change, because services come and go.
	ttlSeconds = 5
	// maxQueries limits the UDP queries in progress on one socket. The kernel queues or drops further ones.
	maxQueries     = 64
	maxQuerySize   = 4096
	forwardTimeout = 2 * time.Second
	// labelTimeout applies to a name with one label, which is most likely that of a service that does not exist.
	labelTimeout = 300 * time.Millisecond
	lookupIdle   = 10 * time.Second // of a TCP connection
)

// ServeLookups answers the DNS queries that arrive on conn, until ctx is done. It then closes conn. Unless user
// is zero, it ignores other users, who could learn of the services that default deny conceals from them.
func (c *Caller) ServeLookups(ctx context.Context, conn net.PacketConn, user uint32) {
	own := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	if _, _, err := socketOwner(syscall.IPPROTO_UDP, own, own); err != nil { // the kernel lacks udp_diag
		user = 0
	}
	allowed := func(from net.Addr) bool {
		if user == 0 {
			return true
		}
		uid, _, err := socketOwner(syscall.IPPROTO_UDP, from.(*net.UDPAddr).AddrPort(), own)
		return err == nil && uid == user
	}
	c.p.connections.Add(1)
	go func() {
		defer c.p.connections.Done()
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Now()) })()
		var queries errgroup.Group
		queries.SetLimit(maxQueries)
		for packet := make([]byte, maxQuerySize); ctx.Err() == nil; {
			n, from, err := conn.ReadFrom(packet)
			if errors.Is(err, net.ErrClosed) {
				break
			}
			if err != nil {
				continue
			}
			if q, ok := parseQuery(packet[:n]); ok && allowed(from) {
				queries.Go(func() error {
					c.respondTo(conn, q, from)
					return nil
				})
			}
		}
		_ = queries.Wait()
	}()
}

// parseQuery returns the query in a packet, whose memory it does not keep.
func parseQuery(packet []byte) (q *dns.Msg, ok bool) {
	q = new(dns.Msg)
	return q, q.Unpack(slices.Clone(packet)) == nil && !q.Response
}

// respondTo answers a query that arrived in a datagram.
func (c *Caller) respondTo(conn net.PacketConn, q *dns.Msg, from net.Addr) {
	size, r := dns.MinMsgSize, c.respond(q, "udp")
	if opt := q.IsEdns0(); opt != nil {
		size = int(opt.UDPSize())
	}
	r.Truncate(size)
	if out, err := r.Pack(); err == nil {
		_, _ = conn.WriteTo(out, from) // the client asks again
	}
}

// ServeLookupStream answers the DNS queries on a TCP connection, in the background.
func (c *Caller) ServeLookupStream(conn *net.TCPConn) {
	done := c.admit(conn)
	if done == nil {
		return
	}
	go func() {
		defer done()
		defer conn.Close()
		for stream := (&dns.Conn{Conn: conn}); conn.SetDeadline(time.Now().Add(lookupIdle)) == nil; {
			q, err := stream.ReadMsg()
			if err != nil || stream.WriteMsg(c.respond(q, "tcp")) != nil {
				return
			}
		}
	}()
}

// respond answers for services, and asks the machine's servers about other names.
func (c *Caller) respond(q *dns.Msg, transport string) *dns.Msg {
	if q.Opcode != dns.OpcodeQuery || len(q.Question) != 1 {
		return new(dns.Msg).SetRcode(q, dns.RcodeNotImplemented)
	}
	question := q.Question[0]
	name := strings.ToLower(question.Name)
	label, inZone := strings.CutSuffix(name, "."+zone)
	short, searched := strings.CutSuffix(name, "."+shortZone)
	aliased := c.cfg.Aliases[strings.TrimSuffix(short, ".")]
	isAddress := question.Qtype == dns.TypeA || question.Qtype == dns.TypeAAAA
	switch {
	case aliased != "": // even if the service does not exist yet, or the resolver would search other domains
		return c.answerAlias(q, aliased)
	case name == zone:
		return reply(q, dns.RcodeSuccess)
	case searched && c.prefersKubernetes(c.qualify(short)):
		return reply(q, dns.RcodeNameError) // the resolver then tries the pod's namespace
	case searched:
		return c.answer(q, c.qualify(short))
	case inZone:
		r := c.answer(q, label)
		if r.Rcode == dns.RcodeNameError {
			c.countMissing(question, label)
		}
		return r
	case dns.CountLabel(name) == 1 && isAddress: // other types are for top-level domains
		return c.answerLabel(q, c.qualify(strings.TrimSuffix(name, ".")), transport)
	}
	if service := c.serviceWithAlias(c.meshAlias(name)); service != "" {
		return c.answer(q, service)
	}
	r := c.forward(q, transport, forwardTimeout)
	// An alias applies only where no outside name exists, so that a service cannot capture other traffic.
	if r.Rcode == dns.RcodeNameError {
		if service := c.serviceWithAlias(strings.TrimSuffix(name, ".")); service != "" {
			return c.answer(q, service)
		}
	}
	return r
}

// answerLabel responds to a query for a single label, which stands for name. The resolver has tried its search domains.
func (c *Caller) answerLabel(q *dns.Msg, name, transport string) *dns.Msg {
	if c.prefersKubernetes(name) {
		return reply(q, dns.RcodeNameError)
	}
	if own := c.answer(q, name); own.Rcode == dns.RcodeSuccess {
		return own
	}
	if outside := c.forward(q, transport, labelTimeout); outside.Rcode == dns.RcodeSuccess {
		return outside
	}
	c.countMissing(q.Question[0], name)
	return reply(q, dns.RcodeNameError)
}

// serviceWithAlias returns "" if there is none.
func (c *Caller) serviceWithAlias(alias string) string {
	if d := c.p.directory.Load(); d != nil && alias != "" {
		for _, e := range d.Directory {
			if slices.Contains(e.Aliases, alias) {
				return e.Name
			}
		}
	}
	return ""
}

// meshAlias returns the [naming.MeshAlias] for the full name of a Service in a pod's own cluster, and otherwise "".
func (c *Caller) meshAlias(name string) string {
	_, serviceDomain, isPod := strings.Cut(c.cfg.KubernetesDomain, ".")
	qualified, inCluster := strings.CutSuffix(name, "."+dns.Fqdn(serviceDomain))
	if !isPod || !inCluster {
		return ""
	}
	service, namespace, _ := strings.Cut(qualified, ".")
	return naming.MeshAlias(c.cfg.KubernetesSource, namespace, service)
}

// maxMissingNames limits the unknown names in one report.
const maxMissingNames = 8

// countMissing counts a lookup that has failed for good as a call, if no service has the name. That is all that shows of
// a callee that was deleted or is misspelled.
func (c *Caller) countMissing(q dns.Question, name string) {
	_, service, _ := naming.CutTag(name)
	_, exists := c.p.describe(service)
	couldExist := naming.CheckServiceName(service) == nil && service != "localhost"
	if exists || !couldExist || q.Qtype != dns.TypeA {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.missing[service] > 0 || len(c.missing) < maxMissingNames {
		c.missing[service]++
		notify.Signal(c.added)
	}
}

// prefersKubernetes reports whether a short name should lead to the Kubernetes Service in the pod's namespace. Anyone can
// claim a free service name, and must not get another namespace's calls that way. If the cluster's DNS does not
// answer, its previous answer applies; without one, the Service may exist.
func (c *Caller) prefersKubernetes(name string) bool {
	namespace, _, isPod := strings.Cut(c.cfg.KubernetesDomain, ".")
	if !isPod {
		return false
	}
	c.p.awaitDirectory()
	if e, _ := c.p.describe(name); e.Claimant == "" || e.Claimant == namespace {
		return false
	}
	r := c.forward(new(dns.Msg).SetQuestion(dns.Fqdn(name+"."+c.cfg.KubernetesDomain), dns.TypeA), "udp", labelTimeout)
	if r.Rcode == dns.RcodeNameError && len(r.Answer) == 0 { // an ExternalName Service has a CNAME even if its target is missing
		c.notInKubernetes.Store(name, true)
	} else if r.Rcode != dns.RcodeServerFailure {
		c.notInKubernetes.Delete(name)
	}
	_, absent := c.notInKubernetes.Load(name)
	return !absent
}

// reply returns a response of ours. Stub resolvers skip a server that does not claim to offer recursion.
func reply(q *dns.Msg, rcode int) *dns.Msg {
	r := new(dns.Msg).SetRcode(q, rcode)
	r.Authoritative, r.RecursionAvailable = rcode != dns.RcodeServerFailure, true
	return r
}

// answer responds to a query for SERVICE or TAG---SERVICE. A name that exists has an empty answer for every
// type but A, since NXDOMAIN for AAAA would make some resolvers discard the address too.
func (c *Caller) answer(q *dns.Msg, name string) *dns.Msg {
	count := func(result string) { c.p.metrics.lookups.WithLabelValues(result).Inc() }
	tag, service, tagged := naming.CutTag(name)
	known := naming.CheckServiceName(service) != nil || c.p.awaitDirectory()
	e, exists := c.p.describe(service)
	lacksTag := tagged && !slices.Contains(e.Tags, tag)
	switch question := q.Question[0]; {
	case !exists && !known:
		count("failed")
		return reply(q, dns.RcodeServerFailure)
	case !exists, lacksTag, name == "localhost":
	case c.conceals(e):
		if entry, err := c.callee(service); err == nil && question.Qtype == dns.TypeA {
			entry.denied.Add(1)
		}
	case c.cfg.Listen != nil && !c.listen(name, service, question.Qtype == dns.TypeA):
		count("failed")
		return reply(q, dns.RcodeServerFailure)
	default:
		return c.answerWithAddress(q, name)
	}
	count("unknown")
	return reply(q, dns.RcodeNameError)
}

// answerAlias responds to a query for one of [CallerConfig.Aliases].
func (c *Caller) answerAlias(q *dns.Msg, service string) *dns.Msg {
	if c.cfg.Listen != nil {
		// A pod without a certificate chooses its aliases itself, and must not use up the addresses.
		choseAlias := c.cfg.Identity.Role != authz.RoleService
		e, exists := c.p.describe(service)
		if visible := exists && !c.conceals(e); visible || choseAlias {
			return c.answer(q, service)
		}
		if _, err := c.callee(service); err != nil {
			return reply(q, dns.RcodeServerFailure)
		}
		c.cfg.Listen(service) // its ports open once it has a view
	}
	return c.answerWithAddress(q, service)
}

func (c *Caller) answerWithAddress(q *dns.Msg, name string) *dns.Msg {
	c.p.metrics.lookups.WithLabelValues("service").Inc()
	r, question := reply(q, dns.RcodeSuccess), q.Question[0]
	if address := c.p.addresses.assign(name); !address.IsValid() {
		r.Rcode = dns.RcodeServerFailure
	} else if question.Qtype == dns.TypeA || question.Qtype == dns.TypeANY {
		header := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: ttlSeconds}
		r.Answer = []dns.RR{&dns.A{Hdr: header, A: address.AsSlice()}}
	}
	return r
}

// qualify returns the name that SERVICE or TAG---SERVICE stands for in the workload's application. Only a service
// that is deployed in the application counts, since others can take a vacant APP-NAME. Without a directory or a
// view it cannot tell that the application lacks a service, so it never falls back to another.
func (c *Caller) qualify(name string) string {
	_, short, _ := naming.CutTag(name)
	prefix, own := strings.TrimSuffix(name, short), c.cfg.Application+"-"+strings.ReplaceAll(short, "_", "-")
	if aliased := c.cfg.Aliases[short]; aliased != "" {
		return prefix + aliased
	}
	if c.cfg.Application == "" || naming.CheckServiceName(own) != nil {
		return name
	}
	known := c.p.awaitDirectory()
	if e, exists := c.p.describe(own); (known || exists) && e.Application != c.cfg.Application {
		return name
	}
	return prefix + own
}

// listen fetches the view that has a name's ports, and calls [CallerConfig.Listen]. If counts is set, a failure
// counts as a call.
func (c *Caller) listen(name, service string, counts bool) bool {
	e, err := c.callee(service)
	if err != nil {
		return false
	}
	// The agent's view counts, so that the name resolves for a denied workload, whose call then explains why.
	for deadline := time.Now().Add(c.loadWait()); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if listed, _ := c.p.describe(service); c.views.get(service) != nil || !c.views.Self.MayCall(listed) {
			break
		}
	}
	ok := c.cfg.Listen(name)
	if !ok && counts {
		c.refusal(e, service)
	}
	return ok
}

// awaitDirectory reports whether there is a directory. Soon after the first start, it waits for one.
func (p *Proxy) awaitDirectory() bool {
	for {
		changed, left := p.changed.Wait(), maxLoadWait-time.Since(p.started)
		if known := p.directory.Load() != nil; known || left <= 0 {
			return known
		}
		select {
		case <-changed:
		case <-time.After(left):
		}
	}
}

// forward returns the first definite response of the machine's servers, or else SERVFAIL.
func (c *Caller) forward(q *dns.Msg, transport string, timeout time.Duration) *dns.Msg {
	if c.cfg.BlockOutbound { // a name can carry data
		return reply(q, dns.RcodeNameError)
	}
	for _, server := range c.p.cfg.NameServers() {
		client := dns.Client{Timeout: timeout, UDPSize: maxQuerySize}
		r, _, err := client.Exchange(q, server)
		if err == nil && r.Truncated && transport == "tcp" { // UDP comes first, because not every server has TCP
			client.Net = transport
			r, _, err = client.Exchange(q, server)
		}
		if err == nil && r.Rcode != dns.RcodeServerFailure && r.Rcode != dns.RcodeRefused {
			c.p.metrics.lookups.WithLabelValues("forwarded").Inc()
			r.Compress = true
			return r
		}
	}
	c.p.metrics.lookups.WithLabelValues("failed").Inc()
	return reply(q, dns.RcodeServerFailure)
}

// MachineNameServers returns the addresses of the servers in /etc/resolv.conf.
func MachineNameServers() []string { return nameServersIn("/etc/resolv.conf") }

// OtherNameServers is like [MachineNameServers], for a proxy that the machine's resolver asks. It omits the
// servers that lead back to the proxy.
func OtherNameServers(own netip.AddrPort) []string {
	servers := MachineNameServers()
	if slices.Contains(servers, "127.0.0.53:53") {
		servers = nameServersIn("/run/systemd/resolve/resolv.conf")
	}
	return slices.DeleteFunc(servers, func(server string) bool { return server == own.String() })
}

func nameServersIn(path string) (servers []string) {
	content, _ := os.ReadFile(path) // like glibc, it falls back to this machine
	for line := range strings.Lines(string(content)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" {
			servers = append(servers, net.JoinHostPort(f[1], "53"))
		}
	}
	if servers == nil {
		return []string{"127.0.0.1:53"}
	}
	return servers
}
