// Package credits shares the capacity of a host's instances among gateways. A credit permits one
// concurrent request to one instance, and belongs to at most one gateway. Start with [Broker].
package credits

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	fileGateways = "gateways.json"
	fileExits    = "exits.json"

	rebalanceInterval = 250 * time.Millisecond
	handshakeTimeout  = 5 * time.Second
)

// Config configures a Broker. All fields are required.
type Config struct {
	Hello          *pb.CreditHello // identifies the host to gateways
	DialOptions    func(gateway string) []grpc.DialOption
	Revoked        func(gateway string) bool // must not block
	MaxRedialDelay time.Duration
	Dir            *statedir.Dir
	// ReleasePort is called once no gateway can have a connection to an exited instance.
	ReleasePort func(port int, instance string, exited time.Time) error
	// OnChange signals that the result of StrandedCredits may have changed. No lock is held.
	OnChange func()
	// OnDemand signals that a gateway has queued requests for a request group. No lock is held.
	OnDemand func(group string)
}

// Instance is a process that gateways send requests to. Its callbacks must not block or take locks.
type Instance struct {
	ID         string
	Assignment workload.Assignment
	Addr       netip.AddrPort
	Drain      time.Duration // time allowed for requests in flight when the instance stops
	Token      func() string // returns signed proof that this host may run the instance
	Recheck    func()        // requests a readiness check after a refused connection
	// Abandoned reports whether a connection is open that its client has closed. It alone may block.
	Abandoned func() bool
}

// instance tracks what the gateways have been sent about a running instance.
type instance struct {
	Instance
	announced, withdrawing bool            // announced to gateways; being withdrawn from them
	handover               bool            // see [Broker.Withdraw]
	withdrawalAcks         map[string]bool // gateways that acknowledged the withdrawal
	unready                atomic.Bool     // outboxes read it without Broker.mu
}

// Broker divides each instance's credits among the gateways. It is safe for concurrent use.
//
// Add, Offer, SetUnready, ConfirmReady, Withdraw, RecordExit, HasDemand and StrandedCredits neither block nor
// call OnChange, so the caller may hold its own lock.
type Broker struct {
	started sync.Once

	cfg          Config
	log          *slog.Logger
	ctx          context.Context
	workers      sync.WaitGroup
	exitsChanged chan struct{}    // requests a call to releasePorts
	unbalanced   chan struct{}    // schedules a call to rebalance
	changed      notify.Broadcast // wakes await
	exitsMu      sync.Mutex       // orders writes of exits; acquired before mu

	listMu   sync.Mutex // orders changes of gateways; acquired before the other locks
	balances balanceFile

	mu        sync.Mutex
	ledger    *ledger
	instances map[string]*instance       // running instances by ID
	exits     map[string]*pendingExit    // by instance ID
	inherited balances                   // from the previous host process
	gateways  map[string]knownGateway    // by name; replaced, never modified
	links     map[string]*gatewayLink    // by gateway name
	processes map[string]*process.Handle // local gateway processes, by name
	hasLeader bool
}

// Open returns a Broker that runs until ctx is done. It loads the saved gateway addresses and
// instance exits from disk.
func Open(ctx context.Context, cfg Config) (*Broker, error) {
	stored, err := statedir.ReadOrReset[map[string]knownGateway](cfg.Dir, fileGateways)
	if err != nil {
		return nil, err
	}
	b := &Broker{
		cfg: cfg, log: cfg.Dir.Log, ctx: ctx, gateways: stored, balances: balanceFile{dir: cfg.Dir}, exitsChanged: make(chan struct{}, 1),
		ledger: newLedger(), instances: map[string]*instance{}, exits: map[string]*pendingExit{},
		links: map[string]*gatewayLink{}, processes: map[string]*process.Handle{}, unbalanced: make(chan struct{}, 1),
	}
	b.ledger.setGateways(slices.Sorted(maps.Keys(stored))) // they may hold credits of adopted instances
	if err := cfg.Dir.Read(fileExits, &b.exits); fsutil.IgnoreNotExist(err) != nil {
		b.log.Error("cannot read the exits of earlier instances", "error", err)
		b.exits = map[string]*pendingExit{}
	}
	if err := cfg.Dir.Read(fileBalances, &b.inherited); err != nil {
		b.inherited = nil // Add assumes the worst
	}
	return b, nil
}

// Start connects to the gateways saved on disk. Call Add first for each instance that survived a host
// restart, because gateways are notified that all other instances have exited. Only the first call of Start
// or StartAfter has an effect.
func (b *Broker) Start() { b.started.Do(b.start) }

// StartAfter is like Start, but first calls addSurvivors, unless it is too late for that.
func (b *Broker) StartAfter(addSurvivors func()) {
	b.started.Do(func() {
		addSurvivors()
		b.start()
	})
}

func (b *Broker) start() {
	b.SetHasLeader(false)
	b.workers.Go(func() {
		var due <-chan time.Time // nil while there is nothing to rebalance
		withheld := 0
		for expiry := time.Tick(unlistedRetention / 4); ; {
			select {
			case <-expiry:
				b.forgetExpiredGateways()
			case <-b.exitsChanged:
				b.releasePorts()
			case <-b.unbalanced:
				if due == nil {
					due = time.After(rebalanceInterval)
				}
			case <-due:
				due = nil
				if n := b.rebalance(); n != withheld {
					withheld = n
					b.notify()
				}
			case <-b.ctx.Done():
				return
			}
		}
	})
}

// rebalance moves credits to the gateways that have queued requests, and repeats while any has.
// It also repeats while a recall is unanswered. It returns the number of (instance, gateway) pairs with such a recall.
func (b *Broker) rebalance() (withheld int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sendLocked(b.ledger.rebalance())
	withheld = b.ledger.withheldCount()
	for _, g := range b.ledger.gateways {
		if len(g.queueLengths) > 0 || withheld > 0 {
			notify.Signal(b.unbalanced)
		}
	}
	return withheld
}

// Wait blocks until the broker's goroutines have returned.
func (b *Broker) Wait() { b.workers.Wait() }

// sendLocked queues each credit grant or recall for delivery to its gateway.
func (b *Broker) sendLocked(messages []creditMessage) {
	for _, m := range messages {
		l, inst := b.links[m.gateway], b.instances[m.instance]
		switch {
		case l == nil || inst == nil:
			b.log.Error("cannot reassign request capacity: unknown gateway or instance", "gateway", m.gateway, "instance", m.instance)
		case m.grant > 0:
			l.out.queueOffer(inst, m.grant)
		case m.recall > 0:
			l.out.queueRecall(m.instance, m.recall)
			notify.Signal(b.unbalanced) // expires the recall
		}
	}
}

// notify wakes waiters and calls OnChange after a gateway's state changed. b.mu must not be held.
func (b *Broker) notify() {
	b.balances.save(b.strictBalances)
	b.changed.Notify()
	b.cfg.OnChange()
}

func (b *Broker) strictBalances() balances {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.strictBalances()
}

// Add registers a running instance. Set alreadyAnnounced if gateways learned of it before the
// host restarted. If its balances were not saved, any gateway may hold all its credits until it reports otherwise.
func (b *Broker) Add(inst Instance, alreadyAnnounced bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.instances[inst.ID] = &instance{Instance: inst, announced: alreadyAnnounced, withdrawalAcks: map[string]bool{}}
	if !alreadyAnnounced {
		return
	}
	owned, saved := b.inherited[inst.ID]
	if !saved {
		owned = map[string]int{}
		for name := range b.gateways {
			owned[name] = inst.Assignment.Template.MaxConcurrency()
		}
	}
	b.ledger.addInstance(inst.ID, inst.Assignment.Group, inst.Assignment.Template.Concurrency, owned)
}

// Offer announces an instance to the gateways and divides its credits among them. It is idempotent.
func (b *Broker) Offer(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if inst := b.instances[id]; !inst.announced {
		inst.announced = true
		messages := b.ledger.addInstance(id, inst.Assignment.Group, inst.Assignment.Template.Concurrency, nil)
		for _, l := range b.links {
			l.out.queueOffer(inst, 0)
		}
		b.sendLocked(messages)
	}
}

// SetUnready tells the gateways whether an announced instance has stopped being ready. They act on that while
// the control plane cannot.
func (b *Broker) SetUnready(id string, unready bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if inst := b.instances[id]; inst != nil && inst.announced && inst.unready.Swap(unready) != unready {
		for _, l := range b.links {
			l.out.queueOffer(inst, 0)
		}
	}
}

// ConfirmReady lets gateways that failed to connect to an instance receive its credits again.
func (b *Broker) ConfirmReady(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sendLocked(b.ledger.resumeGrants(id))
}

// Withdraw asks all gateways to stop using an instance. Requests in flight get drainTimeout to end. In a handover,
// connections and streams that have no end of their own get only a moment.
func (b *Broker) Withdraw(id string, drainTimeout time.Duration, handover bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.instances[id] == nil { // it never had an address
		return
	}
	b.instances[id].withdrawing, b.instances[id].handover = true, handover
	b.ledger.withdraw(id)
	for _, l := range b.links {
		l.out.queueWithdrawal(id, drainTimeout, handover)
	}
}

// StrandedCredits returns how many of an instance's credits may be held by each gateway that is disconnected or ignores recalls.
func (b *Broker) StrandedCredits(id string) map[string]int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.strandedCredits(id)
}

// HasDemand reports whether a connected gateway has queued requests for the request group.
func (b *Broker) HasDemand(group string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, g := range b.ledger.gateways {
		if g.queueLengths[group] > 0 {
			return true
		}
	}
	return false
}

// OutstandingCredits returns how many of an instance's credits gateways hold, and whether any of
// those gateways is connected.
func (b *Broker) OutstandingCredits(id string) (credits int, connected bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, l := range b.links {
		connected = connected || l.connected && b.ledger.mayOwnCredits(name, id)
	}
	return b.ledger.outstandingCredits(id), connected
}

func (b *Broker) connectedLocked(gateway string) bool {
	return b.links[gateway] != nil && b.links[gateway].connected
}

// AwaitWithdrawn waits for the gateways to acknowledge [Broker.Withdraw], and returns false on
// timeout. It does not wait for disconnected gateways that hold no credits.
func (b *Broker) AwaitWithdrawn(id string, timeout time.Duration) bool {
	return b.await(id, timeout, func(inst *instance) bool {
		for name := range b.ledger.gateways {
			if inst.announced && !inst.withdrawalAcks[name] && (b.connectedLocked(name) || b.ledger.mayOwnCredits(name, id)) {
				return false
			}
		}
		return true
	})
}

// AwaitDrained waits for gateways to return all the instance's credits. It returns false on timeout.
func (b *Broker) AwaitDrained(id string, timeout time.Duration) bool {
	return b.await(id, timeout, func(*instance) bool { return b.ledger.outstandingCredits(id) == 0 })
}

// await waits for a condition on an instance, which it checks with b.mu held. It also stops waiting
// if the instance exits or the broker stops. It returns false only on timeout.
func (b *Broker) await(id string, timeout time.Duration, conditionLocked func(*instance) bool) bool {
	for expired := time.After(timeout); ; {
		b.mu.Lock()
		inst, changed := b.instances[id], b.changed.Wait()
		done := inst == nil || conditionLocked(inst)
		b.mu.Unlock()
		if done || b.ctx.Err() != nil {
			return true
		}
		select {
		case <-changed:
		case <-b.ctx.Done():
		case <-expired:
			return false
		}
	}
}
