// Package peering connects a region to its peers. It stores peers and exports, streams the exported
// views to each peer, and keeps a read-only replica of what each peer exports. It writes Peers and
// Exports in the [federation.State]. See docs/adr/0068.
package peering

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/federation"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/platform/egress"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Config configures a Manager.
type Config struct {
	Store store.Store
	// Region is this cluster's region. If it is empty, the Manager does nothing and refuses all requests.
	Region string
	// Address is the HOST:PORT that this replica advertises.
	Address string
	// SharedStore is set if another replica could become the leader.
	SharedStore bool
	// Credential provides the control plane's certificate and the region's CA bundle.
	Credential credential.Source
	Revoked    *identity.RevocationList
	State      *federation.Holder
	Views      *viewwatch.Watch
	// HealthyPercent returns the health of a local service; see [view.RegionStatus].
	HealthyPercent func(service string) int
	// Hidden reports whether gateways refuse a local service's requests. It is called only for services
	// whose views this replica has published.
	Hidden func(service string) bool
	// Gateways returns the gateways' listeners for other regions. It is called only on the leader.
	Gateways func() []string
	// Declarations, if set, returns the configuration to share with a peer. The map must not be modified
	// afterwards. A nil map means that it is not known yet, so the peer keeps its last copy.
	Declarations func(peer string) map[string]string
	Audit        *audit.Recorder // optional
	Log          *slog.Logger    // optional
	// Dial opens a TCP connection. It is optional.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Leader is one replica's period as leader.
type Leader interface {
	// Apply commits a transaction, unless leadership was lost.
	Apply(context.Context, store.Transaction) (uint64, error)
	// LastChange returns the last commit that may have changed a document of the given kinds.
	LastChange(kinds ...string) uint64
	// WaitIndexed blocks until LastChange takes the given commit into account.
	WaitIndexed(ctx context.Context, sequence uint64) error
}

// Manager configures and runs a region's peerings. It is safe for concurrent use.
type Manager struct {
	cfg   Config
	views localViews
	term  atomic.Pointer[term] // nil unless this replica leads
}

// New returns a Manager that is idle until Start is called.
func New(cfg Config) *Manager {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Dial == nil {
		cfg.Dial = egress.Dialer{}.DialContext
	}
	m := &Manager{cfg: cfg}
	if cfg.Region != "" {
		cfg.Views.Attach(m.views.consumer())
	}
	return m
}

// retryInterval is the delay after a failure of the store.
const retryInterval = time.Second

// Start loads the stored peers, their views and the exports into the State, and then replicates until
// ctx is done. It does not wait for any peer. The returned function waits for replication to stop.
func (m *Manager) Start(ctx context.Context, l Leader) (wait func()) {
	if m.cfg.Region == "" {
		return func() {}
	}
	t := &term{cfg: &m.cfg, ctx: ctx, leader: l, views: &m.views, unsaved: make(chan struct{}, 1)}
	if !t.reloadWithRetry() {
		return t.tasks.Wait
	}
	m.term.Store(t)
	t.tasks.Go(t.watchStore)
	t.tasks.Go(t.runSaver)
	return func() {
		<-ctx.Done()
		m.term.CompareAndSwap(t, nil)
		t.writeMu.Lock() // a reload in progress may start links, and later ones start none
		t.stopped = true
		t.writeMu.Unlock()
		t.tasks.Wait()
	}
}

func (m *Manager) leading() (*term, error) {
	if m.cfg.Region == "" {
		return nil, errcode.New(errcode.Invalid, "create the cluster with --region NAME; the region is fixed at the first start",
			"this cluster has no region, so it cannot have peers")
	}
	if t := m.term.Load(); t != nil && t.ctx.Err() == nil {
		return t, nil
	}
	return nil, errNotLeader()
}

func errNotLeader() error {
	return errcode.New(errcode.Unavailable, "retry in a few seconds", "this server is not the leader or is still starting")
}

// term runs the peerings during one period of leadership.
type term struct {
	cfg     *Config
	ctx     context.Context
	leader  Leader
	views   *localViews
	tasks   sync.WaitGroup
	unsaved chan struct{} // wakes runSaver

	writeMu  sync.Mutex // serializes writes to the store and reloads
	loadedAt uint64     // the commit that config reflects
	stopped  bool
	config   atomic.Pointer[config]
}

// config is the stored configuration at one commit. It is immutable, and replaced is closed once there
// is a newer one.
type config struct {
	peers    map[string]*peer // by region
	exports  map[string]stored[exportRecord]
	replicas []string // the addresses of this region's other replicas
	replaced chan struct{}
}

// peer is one version of a peer's record. Its link outlives changes of the record.
type peer struct {
	stored[peerRecord]
	*link
}

func (c *config) sortedPeers() []*peer {
	return slices.SortedFunc(maps.Values(c.peers), func(a, b *peer) int { return cmp.Compare(a.region, b.region) })
}

// exportedTo returns the sorted names of the services that are exported to a region.
func (c *config) exportedTo(region string) (services []string) {
	for name, e := range c.exports {
		if slices.Contains(e.value.To, region) {
			services = append(services, name)
		}
	}
	slices.Sort(services)
	return services
}

// watchStore applies the changes that other components make, such as the deletion of an exported service.
func (t *term) watchStore() {
	for next := t.leader.LastChange(kindPeer); t.leader.WaitIndexed(t.ctx, next) == nil && t.ctx.Err() == nil; next++ {
		changedAt := t.leader.LastChange(kindPeer, ownership.KindExport, kindReplica)
		next = max(next, changedAt)
		t.writeMu.Lock()
		stale := changedAt > t.loadedAt
		t.writeMu.Unlock()
		if stale {
			t.reloadWithRetry()
		}
	}
}

// reloadWithRetry returns false if the term ends first.
func (t *term) reloadWithRetry() bool {
	for {
		t.writeMu.Lock()
		err := t.reloadLocked()
		t.writeMu.Unlock()
		if err == nil || t.ctx.Err() != nil {
			return err == nil
		}
		t.cfg.Log.Warn("cannot load the peers and exports; will retry", "error", err)
		retry.Sleep(t.ctx, retryInterval)
	}
}

// reloadLocked makes the links and the State match the stored records.
func (t *term) reloadLocked() error {
	if t.stopped {
		return errNotLeader()
	}
	peers, sequence, err := listStored[peerRecord](t.ctx, t.cfg, kindPeer)
	if err != nil {
		return err
	}
	old, next := cmp.Or(t.config.Load(), &config{}), &config{peers: map[string]*peer{}, replaced: make(chan struct{})}
	if next.exports, _, err = listStored[exportRecord](t.ctx, t.cfg, ownership.KindExport); err != nil {
		return err
	}
	if next.replicas, err = replicaAddresses(t.ctx, t.cfg); err != nil {
		return err
	}
	var added []*link
	for region, rec := range peers {
		p := &peer{stored: rec}
		if before := old.peers[region]; before != nil && before.value.TokenID == rec.value.TokenID {
			p.link = before.link
		} else {
			if p.link, err = t.loadLink(region, rec.value); err != nil {
				return err
			}
			added = append(added, p.link)
		}
		next.peers[region] = p
	}
	for _, l := range added {
		l.ctx, l.remove = context.WithCancel(t.ctx)
	}
	t.config.Store(next)
	t.loadedAt = sequence
	for region, p := range old.peers {
		if current := next.peers[region]; current == nil || current.link != p.link {
			p.remove()
		}
	}
	if old.replaced != nil {
		close(old.replaced)
	}
	t.publish(true)
	for _, l := range added {
		t.tasks.Go(l.run)
	}
	return nil
}

// publish writes the peers, and optionally the exports, to the State.
func (t *term) publish(exports bool) {
	t.cfg.State.Update(func(s *federation.State) {
		c := t.config.Load()
		s.Peers = make(map[string]federation.Peer, len(c.peers))
		for region, p := range c.peers {
			s.Peers[region] = p.snapshot().Peer
		}
		if exports {
			s.Exports = make(map[string]federation.Export, len(c.exports))
			for name, e := range c.exports {
				s.Exports[name] = federation.Export{To: e.value.To, MaxRequests: e.value.MaxRequests}
			}
		}
	})
}

// change commits the writes that stage derives from the current configuration, and applies them.
func (t *term) change(ctx context.Context, stage func(*config, *records.Tx) error) error {
	t.writeMu.Lock()
	defer t.writeMu.Unlock()
	for attempt := 1; ; attempt++ {
		if err := t.reloadLocked(); err != nil {
			return err
		}
		var tx records.Tx
		if err := cmp.Or(stage(t.config.Load(), &tx), tx.Err()); err != nil || len(tx.Writes) == 0 {
			return err
		}
		_, err := t.leader.Apply(ctx, tx.Transaction)
		if store.AsConflict(err) != nil && attempt < 3 {
			continue
		}
		if err == nil {
			_ = t.reloadLocked() // watchStore retries
		}
		return err
	}
}
