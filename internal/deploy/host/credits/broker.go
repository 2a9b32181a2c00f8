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
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

const (
	fileGateways = "gateways.json"
	fileExits    = "exits.json"

	rebalanceInterval = 250 * time.Millisecond
	welcomeTimeout    = 5 * time.Second
)

// Config configures a Broker. All fields are required.
type Config struct {
	Hello  *pb.CreditHello // identifies the host to gateways
	Dial   func(gateway string) []grpc.DialOption
	Redial time.Duration // maximum delay before reconnecting
	Dir    *statedir.Dir
	Now    func() time.Time
	// ReleasePort is called once no gateway can have a connection to an exited instance.
	ReleasePort func(port int, instance string, exited time.Time) error
	// OnChange is called, with no lock held, when the results of Unavailable may have changed.
	OnChange func()
}

// Instance is a process whose capacity gateways share. Its functions must not block or take locks.
type Instance struct {
	ID         string
	Assignment service.Assignment
	Addr       netip.AddrPort
	Drain      time.Duration // time allowed for requests in flight when the instance stops
	Token      func() string // returns signed proof that this host may run the instance
	Recheck    func()        // requests a readiness check after a refused connection
}

// instance tracks what the gateways have been sent about a running instance.
type instance struct {
	Instance
	offered, retiring bool            // announced to gateways; being withdrawn from them
	withdrawn         map[string]bool // gateways that acknowledged the withdrawal
}

// Broker divides each instance's capacity among gateways as credits, each of which permits one
// concurrent request. It is safe for concurrent use. Add, Offer, Confirm, Withdraw, Exited and
// Unavailable neither block nor call OnChange, so the caller may hold its own lock.
type Broker struct {
	cfg          Config
	log          *slog.Logger
	ctx          context.Context
	workers      sync.WaitGroup
	stored       map[string]string // gateway addresses by name, as read by Open
	exitsChanged chan struct{}     // requests a call to releasePorts
	changed      notify.Broadcast  // wakes await
	exitsMu      sync.Mutex        // orders writes of exits; acquired before mu

	mu        sync.Mutex
	ledger    *ledger
	instances map[string]*instance       // running instances by ID
	exits     map[string]*pendingExit    // by instance ID
	links     map[string]*link           // by gateway name
	processes map[string]*process.Handle // local gateway processes, by name
}

// Open returns a Broker that runs until ctx is done. It loads from disk the gateways' addresses and
// the instance exits that they have yet to acknowledge.
func Open(ctx context.Context, cfg Config) (*Broker, error) {
	stored, err := statedir.ReadOrReset[map[string]string](cfg.Dir, fileGateways)
	if err != nil {
		return nil, err
	}
	b := &Broker{
		cfg: cfg, log: cfg.Dir.Log, ctx: ctx, stored: stored, exitsChanged: make(chan struct{}, 1),
		ledger: newLedger(), instances: map[string]*instance{}, exits: map[string]*pendingExit{},
		links: map[string]*link{}, processes: map[string]*process.Handle{},
	}
	b.ledger.setGateways(slices.Sorted(maps.Keys(stored))) // they may hold credits of adopted instances
	if err := cfg.Dir.Read(fileExits, &b.exits); fsutil.IgnoreNotExist(err) != nil {
		b.log.Error("cannot read the exits of earlier instances", "error", err)
		b.exits = map[string]*pendingExit{}
	}
	return b, nil
}

// Start connects to the gateways saved on disk. Call Add first for each instance that survived a host
// restart, because gateways are told that all other instances have exited.
func (b *Broker) Start() {
	b.applyGateways(b.stored)
	b.workers.Go(func() {
		for rebalance := time.Tick(rebalanceInterval); ; {
			select {
			case <-b.exitsChanged:
				b.releasePorts()
			case <-rebalance:
				b.mu.Lock()
				b.sendLocked(b.ledger.rebalance())
				b.mu.Unlock()
			case <-b.ctx.Done():
				return
			}
		}
	})
}

// Wait blocks until the broker's goroutines have returned.
func (b *Broker) Wait() { b.workers.Wait() }

// SetGateways saves the gateways' addresses by name, connects to new ones and drops the unlisted.
func (b *Broker) SetGateways(addresses map[string]string) error {
	if err := b.cfg.Dir.WriteTwice(fileGateways, addresses); err != nil {
		return err
	}
	b.applyGateways(addresses)
	return nil
}

// applyGateways connects to the gateways in list, which maps names to addresses. Other gateways are
// disconnected and lose their share of capacity, and their acknowledgments are no longer awaited.
func (b *Broker) applyGateways(list map[string]string) {
	defer b.notify()
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, l := range b.links {
		if addr, ok := list[name]; !ok || addr != l.addr {
			l.cancel()
			l.out.reset(false)
			b.ledger.disconnect(name)
			delete(b.links, name)
			if !ok {
				b.unwatchGatewayLocked(name)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(list)) {
		if b.links[name] == nil && b.ctx.Err() == nil {
			b.links[name] = b.newLink(name, list[name])
		}
	}
	b.sendLocked(b.ledger.setGateways(slices.Sorted(maps.Keys(list))))
	for _, e := range b.exits {
		e.Waiting = slices.DeleteFunc(e.Waiting, func(n string) bool { _, ok := list[n]; return !ok })
	}
	notify.Signal(b.exitsChanged)
}

// sendLocked queues a message for each transfer, giving capacity to a gateway or asking for it back.
func (b *Broker) sendLocked(transfers []transfer) {
	for _, m := range transfers {
		l, in := b.links[m.gateway], b.instances[m.instance]
		switch {
		case l == nil || in == nil:
			b.log.Error("cannot reassign request capacity: unknown gateway or instance", "gateway", m.gateway, "instance", m.instance)
		case m.grant > 0:
			l.out.offer(in, m.grant)
		case m.recall > 0:
			l.out.recall(m.instance, m.recall)
		}
	}
}

// notify wakes waiters and calls OnChange after a gateway's state changed. b.mu must not be held.
func (b *Broker) notify() {
	b.changed.Notify()
	b.cfg.OnChange()
}

// Add registers a running instance. offered means that an earlier host process announced it to
// gateways; its capacity is then not shared out until every gateway has reported how much it holds.
func (b *Broker) Add(in Instance, offered bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.instances[in.ID] = &instance{Instance: in, offered: offered, withdrawn: map[string]bool{}}
	if offered {
		b.ledger.addInstance(in.ID, in.Assignment.Group, in.Assignment.Template.MaxConcurrency(), true)
	}
}

// Offer announces an instance to the gateways and divides its capacity among them. It is idempotent.
func (b *Broker) Offer(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if in := b.instances[id]; !in.offered {
		in.offered = true
		transfers := b.ledger.addInstance(id, in.Assignment.Group, in.Assignment.Template.MaxConcurrency(), false)
		for _, l := range b.links {
			l.out.offer(in, 0)
		}
		b.sendLocked(transfers)
	}
}

// Confirm records that an instance is ready, so gateways that failed to connect may use it again.
func (b *Broker) Confirm(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sendLocked(b.ledger.resume(id))
}

// Withdraw asks all gateways to stop using an instance and to finish its requests within drain.
func (b *Broker) Withdraw(id string, drain time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.instances[id].retiring = true
	b.ledger.withdraw(id)
	for _, l := range b.links {
		l.out.terminate(id, drain)
	}
}

// Unavailable returns, by gateway name, how much of an instance's capacity (in concurrent requests)
// cannot be redistributed because a disconnected gateway may still be using it.
func (b *Broker) Unavailable(id string) map[string]int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ledger.unavailable(id)
}

// Outstanding returns how many concurrent requests gateways may still send to the instance, and
// whether any of the gateways that may send them is connected.
func (b *Broker) Outstanding(id string) (credits int, connected bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, l := range b.links {
		connected = connected || l.connected && b.ledger.mayOwn(name, id)
	}
	return b.ledger.outstanding(id), connected
}

func (b *Broker) connectedLocked(gateway string) bool {
	return b.links[gateway] != nil && b.links[gateway].connected
}

// AwaitWithdrawn waits until every gateway that is connected or may still use the instance has
// confirmed that it will send it no new requests. It returns false on timeout.
func (b *Broker) AwaitWithdrawn(id string, timeout time.Duration) bool {
	return b.await(id, timeout, func(in *instance) bool {
		for name := range b.ledger.gateways {
			if in.offered && !in.withdrawn[name] && (b.connectedLocked(name) || b.ledger.mayOwn(name, id)) {
				return false
			}
		}
		return true
	})
}

// AwaitDrained waits for gateways to give back all the instance's capacity. It is false on timeout.
func (b *Broker) AwaitDrained(id string, timeout time.Duration) bool {
	return b.await(id, timeout, func(*instance) bool { return b.ledger.outstanding(id) == 0 })
}

// await returns true once the condition holds, the instance has exited or the broker has stopped.
func (b *Broker) await(id string, timeout time.Duration, conditionLocked func(*instance) bool) bool {
	for expired := time.After(timeout); ; {
		b.mu.Lock()
		in, changed := b.instances[id], b.changed.Wait()
		done := in == nil || conditionLocked(in)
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
