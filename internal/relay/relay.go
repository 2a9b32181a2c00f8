// Package relay distributes views to subscribers on behalf of the control plane, and merges the
// outcomes that they report. A relay caches views on disk and forwards them unchanged, so subscribers
// can move between servers without fetching full views. The control plane sets each relay's
// connection rate limit.
package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
	"github.com/fairlead-platform/fairlead/internal/stream/ingest"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Relay. Name, Dir, Servers and Peer are required.
type Config struct {
	Name    string // must match the relay's certificate
	Session string // identifies this process; empty means a random ID
	Library string // software name and version, for status output
	// Address is the address that the control plane advertises to subscribers.
	Address string
	// Dir is the relay's private cache directory.
	Dir string
	// Servers lists the control-plane addresses, and Dial supplies the credentials.
	Servers []string
	Dial    []grpc.DialOption
	// Credential authenticates gateways; see [viewclient.Config].
	Credential credential.Source
	// Authenticated reports whether a control-plane server is trusted; see [viewclient.Config].
	Authenticated func(*peer.Peer) bool
	// Peer returns the identity in a stream's client certificate.
	Peer func(ctx context.Context) (role, name string, err error)
	// OldRootClients, if set, lists the xDS clients that retiring the CA's old root would disconnect.
	OldRootClients func() []string
	// Log may be nil.
	Log *slog.Logger
}

// MaxServices limits the services that a relay caches.
const MaxServices = 20_000

// Relay serves cached views to subscribers. Call Register to expose it and Run to keep it up to date.
type Relay struct {
	cfg       Config
	server    *viewstream.Server
	client    *viewclient.Client
	outcomes  *aggregator
	hub       *downstream.Hub // nil without xDS and DNS
	sendReady chan struct{}   // signaled when a message for the control plane may be ready
	resync    chan struct{}   // signaled when subscriptions may have changed
	syncing   sync.Mutex      // held while changing the subscriptions
	draining  atomic.Bool

	reported     reportedState // already sent to the control plane; used only by Next and BeforeAcks
	lastReportAt time.Time

	mu             sync.Mutex           // must not be held while calling server
	lastUsed       map[string]time.Time // when each service last had a subscriber
	abandoned      map[string]bool      // services in lastUsed with no subscriber and no view
	retained       map[string]bool      // services that xDS or DNS clients use
	rosterRequests []*pb.RosterRequest  // the leader's pending requests for subscriber lists
}

// Open returns a Relay that serves its persisted views immediately, even during a control-plane
// outage.
func Open(cfg Config) (*Relay, error) {
	if cfg.Name == "" || cfg.Dir == "" || len(cfg.Servers) == 0 || cfg.Peer == nil {
		return nil, errors.New("cannot open a relay: Name, Dir, Servers and Peer are required")
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	r := &Relay{
		cfg: cfg, sendReady: make(chan struct{}, 1), resync: make(chan struct{}, 1),
		lastUsed: map[string]time.Time{}, abandoned: map[string]bool{}, retained: map[string]bool{},
	}
	r.outcomes = newAggregator(cfg.Log)
	r.server = viewstream.New(viewstream.Config{
		Peer: cfg.Peer, Reserve: r.reserveService, Release: r.releaseService, Log: cfg.Log, Relay: true,
		OnUnlisted:         func(u authz.Use) { r.client.RecordUnlisted(u) },
		NewOutcomeReceiver: r.outcomes.newReceiver,
		DisconnectedFor:    func() time.Duration { return r.client.DisconnectedFor() },
	})
	var err error
	r.client, err = viewclient.Open(viewclient.Config{
		Name: cfg.Name, Session: cfg.Session, Library: cfg.Library, Dir: filepath.Join(cfg.Dir, "views"), Servers: cfg.Servers,
		Dial: cfg.Dial, Authenticated: cfg.Authenticated, Log: cfg.Log, Forwarder: r, RequestCounts: r.outcomes.requestTotals,
		Failover: true, Credential: cfg.Credential, // for its xDS and DNS clients
	})
	if err != nil {
		return nil, fmt.Errorf("cannot open a relay: %w", err)
	}
	r.serveFromDisk()
	return r, nil
}

// serveFromDisk offers subscribers the views cached on disk, under the saved connection rate limit.
func (r *Relay) serveFromDisk() {
	r.server.Admission.SetParams(r.loadConnectionLimits())
	e := r.client.Epoch()
	if e.IsZero() {
		return
	}
	r.OnWelcome(e, r.client.Region())
	now := time.Now()
	for _, v := range r.client.Status().Views {
		r.lastUsed[v.Service] = now
		if received := r.client.Received(v.Service); received != nil {
			r.OnView(received, viewdiff.Change{Kind: viewdiff.Adds})
		}
	}
	notify.Signal(r.resync)
	notify.Signal(r.sendReady)
}

// Register registers the relay's gRPC services with s.
func (r *Relay) Register(s grpc.ServiceRegistrar) {
	r.server.Register(s)
	pb.RegisterEvidenceServiceServer(s, evidenceServer{relay: r})
}

// evidenceServer receives the outcomes of clients that do not send them on their view stream, such as gateways.
type evidenceServer struct {
	pb.UnimplementedEvidenceServiceServer
	relay *Relay
}

// ReportOutcomes counts all instances of a calling service as one reporter, because they have the same role and name.
func (s evidenceServer) ReportOutcomes(stream pb.EvidenceService_ReportOutcomesServer) error {
	role, name, err := s.relay.cfg.Peer(stream.Context())
	if err != nil {
		return status.Error(codes.Unauthenticated, err.Error())
	}
	receive := s.relay.outcomes.newReceiver(role + "/" + name)
	return ingest.ReceiveAll(stream, &pb.ReportOutcomesResponse{}, func(report []byte) (bool, error) {
		receive(report)
		return true, nil
	})
}

// Connected reports whether the relay is connected to the control plane.
func (r *Relay) Connected() bool { return r.client.Connected() }

// CanServe reports whether the relay has state from disk or from the control plane.
func (r *Relay) CanServe() bool { return !r.client.Epoch().IsZero() }

// Server returns the server that subscribers connect to.
func (r *Relay) Server() *viewstream.Server { return r.server }

const (
	reportInterval = 200 * time.Millisecond // between subscriber reports to the control plane
	idleTTL        = time.Hour              // how long a view stays cached after its last subscriber leaves
	claimsInterval = 5 * time.Second        // between checks of the cached views that subscribers claim
	evictInterval  = time.Minute            // between scans for cached views that have no subscriber
)

// Run keeps the relay's views up to date until ctx is done.
func (r *Relay) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { r.runBackgroundTasks(ctx) })
	running.Go(func() { r.outcomes.inbox.run(ctx) })
	return r.client.Run(ctx)
}

// runBackgroundTasks syncs upstream subscriptions, schedules the relay's status reports to the
// control plane, and evicts unused views, until ctx is done.
func (r *Relay) runBackgroundTasks(ctx context.Context) {
	report, evict, claims := time.Tick(reportInterval), time.Tick(evictInterval), time.Tick(claimsInterval)
	var claimed []string
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.resync:
			r.syncSubscriptions()
		case <-report:
			notify.Signal(r.sendReady)
		case <-evict:
			r.evictIdle()
		case <-claims:
			claimed = r.rejectClaims(claimed)
		}
	}
}

// rejectClaims tells the subscribers that default deny keeps from a cached view, as the leader does. A client that was
// offline when it was denied would otherwise keep routing by it. Only a current directory can tell a forbidden or unknown
// name from one whose view has yet to arrive, so it handles the services that the previous call has returned.
func (r *Relay) rejectClaims(services []string) (next []string) {
	if !r.Connected() {
		return nil
	}
	if d := r.client.Received(view.DirectoryName); d != nil && d.Epoch == r.client.Epoch() && len(services) > 0 {
		denying, lists := false, map[string][]string{}
		for _, e := range d.Directory {
			denying, lists[e.Name] = denying || authz.IsConcealed(e.Callers), e.Callers
		}
		for _, name := range services {
			list, exists := lists[name]
			if !exists && denying && name != view.DirectoryName {
				list = authz.Deny.Publish(nil)
			}
			r.server.RejectClaims(name, list)
		}
	}
	if next = r.server.ClaimedServices(); len(next) > 0 {
		_ = r.reserveService(view.DirectoryName) // a full relay tries again
	}
	return next
}

// reserveService counts service towards MaxServices and schedules a subscription to it at the control plane.
// It fails if the relay is full.
func (r *Relay) reserveService(service string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, active := r.lastUsed[service]
	if active = active && !r.abandoned[service]; !active && len(r.lastUsed)-len(r.abandoned) >= MaxServices {
		return errors.New("the relay has reached its limit on cached services")
	}
	delete(r.abandoned, service)
	if r.lastUsed[service] = time.Now(); !active {
		notify.Signal(r.resync)
	}
	return nil
}

// releaseService stops counting a service towards MaxServices. It is called when a service has no
// view and no subscribers, so that nonexistent names cannot fill the relay.
func (r *Relay) releaseService(service string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.retained[service] {
		r.lastUsed[service], r.abandoned[service] = time.Now(), true
		notify.Signal(r.resync)
	}
}

// syncSubscriptions subscribes upstream to the services that clients use or recently used.
func (r *Relay) syncSubscriptions() {
	r.syncing.Lock()
	defer r.syncing.Unlock()
	r.dropAbandoned()
	now, subscribed := time.Now(), r.server.SubscribedServices()
	r.mu.Lock()
	for _, s := range slices.AppendSeq(subscribed, maps.Keys(r.retained)) {
		if !r.abandoned[s] { // it may have just been abandoned
			r.lastUsed[s] = now
		}
	}
	all := slices.DeleteFunc(slices.Collect(maps.Keys(r.lastUsed)), func(s string) bool { return r.abandoned[s] })
	r.mu.Unlock()
	r.client.Subscribe(all...)
}

// dropAbandoned unsubscribes upstream from services that have neither a view nor a subscriber.
func (r *Relay) dropAbandoned() {
	r.mu.Lock()
	left := slices.Collect(maps.Keys(r.abandoned))
	r.mu.Unlock()
	if len(left) == 0 {
		return
	}
	unresolved := r.client.UnsubscribeUncached(left...)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range unresolved {
		if r.abandoned[s] { // still has no subscriber
			delete(r.lastUsed, s)
		}
	}
	for _, s := range left {
		delete(r.abandoned, s) // if a view arrived after all, idleTTL applies
	}
}

// evictIdle drops views that have had no subscriber for idleTTL.
func (r *Relay) evictIdle() {
	r.syncSubscriptions()
	r.syncing.Lock()
	defer r.syncing.Unlock()
	now := time.Now()
	var gone []string
	r.mu.Lock()
	for s, at := range r.lastUsed {
		if now.Sub(at) > idleTTL {
			delete(r.lastUsed, s)
			gone = append(gone, s)
		}
	}
	r.mu.Unlock()
	r.client.Unsubscribe(gone...)
	for _, s := range gone {
		r.server.Views.Forget(s)
		r.outcomes.catalog.set(s, nil)
	}
}

const (
	// drainGrace is how long Drain waits for the last streams to close.
	drainGrace   = 2 * time.Second
	minDrainTime = time.Second
)

// Drain stops accepting subscribers and redirects the connected ones and the xDS clients, at a rate that
// the other servers can admit, within ctx's deadline.
func (r *Relay) Drain(ctx context.Context) {
	r.draining.Store(true)
	notify.Signal(r.sendReady) // so that the control plane stops advertising this relay
	d := r.server.Admission.Params()
	others := slices.DeleteFunc(slices.Clone(d.Relays), func(a string) bool { return a == r.cfg.Address })
	n := r.server.SubscriberCount()
	if r.hub != nil {
		n += r.hub.NumClients()
	}
	timeLeft := time.Duration(math.MaxInt64)
	if end, bounded := ctx.Deadline(); bounded {
		timeLeft = time.Until(end)
	}
	// Not d.Share, which is this relay's own limit, and is far from the others' while any server rejects subscribers.
	period := drainTime(n, d.Floor.ServerLimit(d.Population, len(others)+2), len(others), timeLeft) // +2: this relay and the leader
	r.cfg.Log.Info("disconnecting clients before the relay shuts down", "subscribers", n, "period", period, "alternatives", others)
	var draining sync.WaitGroup
	defer draining.Wait()
	if r.hub != nil {
		draining.Go(func() { r.hub.Drain(ctx, period) })
	}
	r.server.Drain(ctx, period, others)
	for end := time.Now().Add(drainGrace); !r.server.Drained() && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
}

// drainTime returns how long to spend redirecting subscribers to the other servers. perServerLimit is
// the number of connections that each server admits per admission.Window.
func drainTime(subscribers, perServerLimit, otherServers int, timeAvailable time.Duration) time.Duration {
	shortest := admission.TimeToAdmit(subscribers, perServerLimit*max(1, otherServers))
	// If time allows, use only a third of the rate. Subscribers divide unevenly, and one of two servers may get them all.
	return max(minDrainTime, shortest, min(3*shortest, timeAvailable))
}

// NewMetrics returns a collector of the relay's metrics.
func NewMetrics(r *Relay) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_relay_"}
	subscribersDesc := c.Desc("subscribers", "Clients connected to this relay.")
	admittedDesc := c.Desc("admissions_total", "Client connection attempts, by priority class and result.", "class", "result")
	shareDesc := c.Desc("admission_share", "Maximum new client connections accepted per 10 seconds.")
	ageDesc := c.Desc("views_age_seconds", "Seconds since the last contact with the control plane, or 0 while connected.")
	viewsDesc := c.Desc("views", "Services whose endpoints this relay watches.")
	acceptedDesc := c.Desc("outcome_rows_total", "Request result summaries from clients that were accepted.")
	droppedDesc := c.Desc("outcome_rows_dropped_total", "Request result summaries that could not be sent to the control plane.")
	discardedDesc := c.Desc("outcome_rows_discarded_total", "Request result summaries from clients that were discarded, by reason.", "reason")
	c.Scrape = func(out telemetry.Samples) {
		out.Gauge(subscribersDesc, float64(r.server.SubscriberCount()))
		out.Gauge(shareDesc, float64(r.server.Admission.Params().Share))
		out.Gauge(ageDesc, r.client.DisconnectedFor().Seconds())
		r.mu.Lock()
		subscribed := len(r.lastUsed)
		r.mu.Unlock()
		out.Gauge(viewsDesc, float64(subscribed))
		in, refused := r.server.Admission.StreamCounts()
		for i, class := range []string{"high", "low"} {
			out.Counter(admittedDesc, in[i], class, "admitted")
			out.Counter(admittedDesc, refused[i], class, "rejected")
		}
		r.outcomes.mu.Lock()
		defer r.outcomes.mu.Unlock()
		out.Counter(acceptedDesc, r.outcomes.merger.AcceptedRows())
		out.Counter(droppedDesc, r.outcomes.dropped.Load())
		for reason, n := range r.outcomes.discarded.Counts() {
			out.Counter(discardedDesc, n, string(reason))
		}
	}
	return c
}
