// Package proxy is the node proxy, through which ordinary programs call services by name. It answers their
// lookups with a stable address for each name, and dispatches the connections to those addresses as a gateway
// would. A [Caller] stands for one workload. [Host] attaches the instances of a host, and [Machine] the programs
// of any other machine or the pods of a node. See docs/adr/0097.
package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/view"
)

// Library names the node proxy in lists of clients.
const Library = "node proxy"

// Config configures a Proxy. Only Zone and MaxConnections are optional.
type Config struct {
	Hub *downstream.Hub
	// Self is the agent's own identity, which may read the directory.
	Self downstream.Identity
	// Network is the IPv4 network from which names get their addresses, and AddressFile records them.
	Network     netip.Prefix
	AddressFile string
	// NameServers returns the HOST:PORT addresses of the servers for all other names.
	NameServers func() []string
	Zone        string
	// OnRefused is called when an instance refuses a connection. It must not block.
	OnRefused func(service, instance string)
	// MaxConnections limits each caller's connections. The default is an eighth of the limit on open files.
	MaxConnections int
	Totals         *Totals
	Metrics        prometheus.Registerer
	Log            *slog.Logger
}

// Totals counts all calls, for reports on the impact of an outage.
type Totals struct{ all, failed, unroutable atomic.Uint64 }

// Get returns the counts. The last two are parts of the first.
func (t *Totals) Get() (all, failed, unroutable uint64) {
	return t.all.Load(), t.failed.Load(), t.unroutable.Load()
}

// Proxy holds what all callers share. It is safe for concurrent use.
type Proxy struct {
	cfg       Config
	started   time.Time
	metrics   metrics
	addresses *addressTable
	http      *gateway.ConnServer

	lister     *downstream.Client
	prefetched map[string]bool              // used only by refresh
	directory  atomic.Pointer[view.Service] // nil until one is known
	changed    notify.Broadcast             // the directory, or a prefetched view

	connections sync.WaitGroup
}

// New returns a Proxy with the directory and addresses of an earlier run. Call Run to follow changes.
func New(cfg Config) (*Proxy, error) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return nil, err
	}
	cfg.MaxConnections = cmp.Or(cfg.MaxConnections, int(min(files.Cur, 1<<20)/8)) // each needs two
	p := &Proxy{
		cfg: cfg, started: time.Now(), metrics: newMetrics(cfg.Metrics), addresses: loadAddresses(cfg.AddressFile, cfg.Network, cfg.Log),
		lister: cfg.Hub.Connect(cfg.Self, rand.Text(), Library), prefetched: map[string]bool{},
	}
	if err := p.lister.Subscribe(view.DirectoryName); err != nil {
		return nil, err
	}
	p.refresh()
	p.http = gateway.NewConnServer(cfg.Log)
	return p, nil
}

// Run follows the directory until ctx is done, and then closes all HTTP connections.
func (p *Proxy) Run(ctx context.Context) error {
	defer p.http.Close()
	defer p.lister.Close(false)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.lister.Changed():
			p.lister.TakeChanged()
			p.refresh()
		}
	}
}

// refresh applies the directory. In a small region a host also fetches every view, so that a service can be
// called for the first time while the control plane is down. Unlike any other agent, it does not thereby
// become a caller, for whom planned stops would wait.
func (p *Proxy) refresh() {
	defer p.changed.Notify()
	d, _ := p.lister.Lookup(view.DirectoryName)
	if d == nil || p.directory.Swap(d) == d {
		return
	}
	var names []string
	for _, e := range d.Directory {
		names = append(names, e.Name)
		if p.cfg.Self.Role != authz.RoleAgent && len(d.Directory) <= downstream.MaxUnresolved && p.lister.Subscribe(e.Name) == nil {
			p.prefetched[e.Name] = true
		}
	}
	p.addresses.assign(names...)
	for name := range p.prefetched {
		if _, listed := slices.BinarySearch(names, name); !listed {
			delete(p.prefetched, name)
			p.lister.Unsubscribe(name)
		}
	}
}

// describe returns what is known of a service, and whether it exists. Its view is more recent than the
// directory, which may also omit a service that a new leader has not published yet.
func (p *Proxy) describe(service string) (e view.DirectoryEntry, exists bool) {
	d, v := p.directory.Load(), p.cfg.Hub.View(p.cfg.Self, service)
	if d != nil {
		i, listed := slices.BinarySearchFunc(d.Directory, service, func(e view.DirectoryEntry, name string) int { return cmp.Compare(e.Name, name) })
		if exists = listed; listed {
			e = d.Directory[i]
		}
	}
	if v == nil || v.Deleted || service == view.DirectoryName || !exists && d != nil && v.Epoch == d.Epoch {
		return e, exists
	}
	e = view.DirectoryEntry{Name: service, Callers: v.Callers, CallerPaths: v.CallerPaths, Application: v.Application, Claimant: v.Claimant}
	for _, tag := range v.Tags {
		e.Tags = append(e.Tags, tag.Name)
	}
	return e, true
}

// Drain asks HTTP clients to reconnect, and waits until all connections have ended or ctx is done. Nothing
// may add connections or lookups any more, because another process may have taken over.
func (p *Proxy) Drain(ctx context.Context) {
	p.http.Drain(ctx)
	ended := make(chan struct{})
	go func() {
		p.connections.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-ctx.Done():
	}
}

// StopAssigning leaves the file of addresses to another process.
func (p *Proxy) StopAssigning() { p.addresses.freeze() }

type metrics struct {
	calls, lookups, inbound, retries, limited *prometheus.CounterVec
	copies, unidentified, refused             *prometheus.CounterVec
	connections, unserved                     *prometheus.GaugeVec
	latency                                   *prometheus.HistogramVec
}

func newMetrics(r prometheus.Registerer) metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return promauto.With(r).NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	return metrics{
		calls: counter("fairlead_proxy_calls_total",
			"Requests and TCP connections by name. The result is ok, failed, unroutable or denied.", "caller", "service", "result"),
		latency: promauto.With(r).NewHistogramVec(prometheus.HistogramOpts{
			Name: "fairlead_proxy_request_seconds", Help: "Duration of requests by name in seconds, including retries and time in the queue.",
			Buckets: gateway.LatencyBuckets,
		}, []string{"caller", "service"}),
		lookups: counter("fairlead_proxy_lookups_total", "DNS queries. The result is service, unknown, forwarded or failed.", "result"),
		inbound: counter("fairlead_proxy_inbound_total",
			"Mutual TLS connections to instances. The result is ok, denied, unreachable or handshake.", "service", "result"),
		refused: counter("fairlead_proxy_refused_total",
			"Requests that a service's paths refused in front of an instance. The reason is denied or ambiguous-path.", "service", "reason"),
		retries: counter("fairlead_proxy_retries_total", "Attempts that failed and were retried."),
		copies:  counter("fairlead_proxy_mirrored_total", "Copies of requests for a route's mirrors. The result is sent or dropped.", "service", "result"),
		limited: counter("fairlead_proxy_limited_total", "Connections that were reset because the workload had too many.", "caller"),
		connections: promauto.With(r).NewGaugeVec(prometheus.GaugeOpts{
			Name: "fairlead_proxy_connections", Help: "Open connections from each workload.",
		}, []string{"caller"}),
		unidentified: counter("fairlead_proxy_unidentified_total", "Lookups and connections that were refused because they belong to no workload."),
		unserved: promauto.With(r).NewGaugeVec(prometheus.GaugeOpts{
			Name: "fairlead_proxy_unserved_names", Help: "1 for each name that does not resolve, because the proxy cannot listen on its ports.",
		}, []string{"name"}),
	}
}
