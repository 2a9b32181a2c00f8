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

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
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
	// Exposure is called when a term begins, and its result is used for that term.
	Exposure func() Exposure
	// Declarations returns the configuration to share with a peer. The map must not be modified
	// afterwards. A nil map means that it is not known yet, so the peer keeps its last copy.
	Declarations func(peer string) map[string]string
	Audit        *audit.Recorder
	Log          *slog.Logger // optional
	// Dial opens a TCP connection. It is optional.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Manager configures and runs a region's peerings. It is safe for concurrent use.
type Manager struct {
	cfg   Config
	views localViews
	term  leader.Local[term]
}

// New returns a Manager that is idle until its replica leads.
func New(cfg Config) *Manager {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Dial == nil {
		cfg.Dial = remote.Dialer{}.DialContext
	}
	m := &Manager{cfg: cfg}
	if cfg.Region != "" {
		cfg.Views.Attach(m.views.consumer())
	}
	return m
}

// Exposure describes what the region's gateways offer to other regions.
type Exposure interface {
	// IsHidden reports whether gateways refuse a local service's requests. It is called only for services
	// whose views this replica has published.
	IsHidden(service string) bool
	GatewayListeners() routing.GatewayListeners
}

// retryInterval is the delay after a failure of the store.
const retryInterval = time.Second

// Lead loads the stored peers, their views and the exports into the State, and then replicates. It does
// not wait for any peer.
func (m *Manager) Lead(l *leader.Term) {
	if m.cfg.Region == "" {
		return
	}
	t := &term{cfg: &m.cfg, ctx: l.Context(), leader: l, exposure: m.cfg.Exposure(), views: &m.views, unsaved: make(chan struct{}, 1)}
	t.reloadLocked()
	m.term.Set(l, t)
	l.Go(func(ctx context.Context) {
		t.tasks.Go(t.runSaver)
		// Other components also change these, for example when they delete an exported service.
		for range l.Tables().Changes(ctx, configKinds...) {
			t.reload()
		}
		t.writeMu.Lock() // a reload in progress may start links, and later ones start none
		t.stopped = true
		t.writeMu.Unlock()
		t.tasks.Wait()
	})
}

var configKinds = []kind.Any{KindPeer, KindExport, kindReplica}

func (m *Manager) leading() (*term, error) {
	if m.cfg.Region == "" {
		return nil, errcode.New(errcode.Invalid, "create the cluster with --region NAME; the region is fixed at the first start",
			"this cluster has no region, so it cannot have peers")
	}
	return m.term.Get()
}

// term runs the peerings during one period of leadership.
type term struct {
	cfg      *Config
	ctx      context.Context
	leader   *leader.Term
	exposure Exposure
	views    *localViews
	tasks    sync.WaitGroup
	unsaved  chan struct{} // wakes runSaver

	writeMu sync.Mutex     // serializes writes to the store and reloads
	loaded  table.Position // that config reflects
	stopped bool
	config  atomic.Pointer[config]
}

// config is the stored configuration at one commit. It is immutable, and replaced is closed once there
// is a newer one.
type config struct {
	peers    map[string]*peer // by region
	exports  map[string]table.Row[resource.Record[*pb.ExportSpec]]
	replicas []string // the addresses of this region's other replicas
	replaced chan struct{}
}

// peer is one version of a peer's record. Its link outlives changes of the record.
type peer struct {
	table.Row[peerRecord]
	*link
}

func (c *config) sortedPeers() []*peer {
	return slices.SortedFunc(maps.Values(c.peers), func(a, b *peer) int { return cmp.Compare(a.region, b.region) })
}

// exportedTo returns the sorted names of the services that are exported to a region.
func (c *config) exportedTo(region string) (services []string) {
	for name, e := range c.exports {
		if slices.Contains(e.Value.Spec.GetTo(), region) {
			services = append(services, name)
		}
	}
	slices.Sort(services)
	return services
}

func (t *term) reload() {
	t.writeMu.Lock()
	defer t.writeMu.Unlock()
	t.reloadLocked()
}

// reloadLocked makes the links and the State match the stored records.
func (t *term) reloadLocked() {
	s := t.leader.Snapshot()
	if t.stopped || !s.ChangedSince(t.loaded, configKinds...) {
		return
	}
	old := cmp.Or(t.config.Load(), &config{})
	next := &config{peers: map[string]*peer{}, exports: table.Map(s, KindExport), replaced: make(chan struct{})}
	if t.cfg.SharedStore {
		next.replicas = replicaAddresses(s, t.cfg.Address)
	}
	var added []*link
	for region, rec := range table.Map(s, KindPeer) {
		p := &peer{Row: rec}
		if before := old.peers[region]; before != nil && before.Value.TokenID == rec.Value.TokenID {
			p.link = before.link
		} else {
			p.link = t.loadLink(s, region, rec.Value)
			p.ctx, p.remove = context.WithCancel(t.ctx)
			added = append(added, p.link)
		}
		next.peers[region] = p
	}
	t.config.Store(next)
	t.loaded = s.Position()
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
				s.Exports[name] = federation.Export{To: e.Value.Spec.GetTo(), MaxRequests: int(e.Value.Spec.GetMaxRequests())}
			}
		}
	})
}

// change commits the writes that stage derives from the current configuration, and applies them.
func (t *term) change(ctx context.Context, stage func(*config, *records.Tx) error) error {
	t.writeMu.Lock()
	defer t.writeMu.Unlock()
	for attempt := 1; ; attempt++ {
		if _, err := t.leader.Sync(ctx); err != nil {
			return leader.ErrNotLeading
		}
		t.reloadLocked()
		var tx records.Tx
		if err := cmp.Or(stage(t.config.Load(), &tx), tx.Err()); err != nil || len(tx.Writes) == 0 {
			return err
		}
		_, err := t.leader.Apply(ctx, tx.Transaction)
		if conflict := store.AsConflict(err); conflict != nil && attempt < 3 && t.leader.WaitIndexed(ctx, conflict.Current.Version) == nil {
			continue
		}
		if err == nil {
			_, _ = t.leader.Sync(ctx) // if the tables lag, Lead applies the change later
			t.reloadLocked()
		}
		return err
	}
}
