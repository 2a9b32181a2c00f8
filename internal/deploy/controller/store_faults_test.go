package controller_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// faultStore counts a controller's writes and injects a fault at one of them.
type faultStore struct {
	store.Store
	mu   sync.Mutex
	from func(a store.Transaction) bool // matches the first write to count; nil counts all
	n    int
	// at is the number of the write that fails; zero disables the fault.
	at   int
	mode faultMode
	kill func()
	hook func(n int, a store.Transaction) // after each counted write
	dead bool
	down atomic.Bool // all writes fail with store.ErrUnavailable
}

type faultMode string

const (
	crashBefore        faultMode = "crash before"
	crashAfter         faultMode = "crash after"
	errorBeforeCommit  faultMode = "error before commit"
	errorAfterCommit   faultMode = "error after commit"
	unknownAfterCommit faultMode = "unknown result after commit"
)

var (
	errDead     = errors.New("the controller is dead")
	errInjected = errors.New("the store failed")
)

func (p *faultStore) countWrite(a store.Transaction) (n int, hit bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead {
		return 0, false, errDead
	}
	if p.n == 0 && p.from != nil && !p.from(a) {
		return 0, false, nil
	}
	p.n++
	return p.n, p.n == p.at, nil
}

func (p *faultStore) die() {
	p.mu.Lock()
	p.dead = true
	p.mu.Unlock()
	p.kill()
}

func (p *faultStore) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	if p.down.Load() {
		return store.Result{}, store.ErrUnavailable
	}
	n, hit, err := p.countWrite(a)
	if err != nil {
		return store.Result{}, err
	}
	if hit && p.mode == crashBefore {
		p.die()
		return store.Result{}, errDead
	}
	if hit && p.mode == errorBeforeCommit {
		return store.Result{}, errInjected
	}
	res, err := p.Store.Apply(ctx, a)
	if n > 0 && p.hook != nil {
		p.hook(n, a)
	}
	switch {
	case !hit:
	case p.mode == crashAfter:
		p.die()
		return store.Result{}, errDead
	case p.mode == errorAfterCommit && err == nil:
		return store.Result{}, errInjected
	case p.mode == unknownAfterCommit && err == nil:
		return store.Result{}, store.ErrUnknown
	}
	return res, err
}

func (p *faultStore) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.n
}

// writes returns a predicate that matches writes to the record. An empty name matches the whole kind.
func writes(kind, name string) func(store.Transaction) bool {
	return func(a store.Transaction) bool {
		for _, w := range a.Writes {
			if w.Kind == kind && (name == "" || w.Name == name) {
				return true
			}
		}
		return false
	}
}

// startKillable starts a controller that p can crash.
func (r *fixture) startKillable(p *faultStore) *replica {
	r.t.Helper()
	dead := make(chan struct{})
	var c *replica
	var once sync.Once
	created := make(chan struct{})
	defer close(created)
	p.kill = func() {
		once.Do(func() {
			<-created
			close(dead)
			c.cancel()
		})
	}
	c = r.start(options{dead: dead, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
	return c
}

// secondDeploy deploys a second release with a fault at the given write, and returns the number of
// writes.
func secondDeploy(t *testing.T, at int, m faultMode) (points int) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{from: writes(service.KindRevision.Name, "hello-00002"), at: at, mode: m}
		c := r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		if m == crashBefore || m == crashAfter {
			r.within(2*time.Minute, "the controller is dead", func() bool {
				select {
				case <-c.done:
					return true
				default:
					return at == 0 && r.catalog("hello").Latest == "hello-00002"
				}
			})
			if at > 0 {
				c.port.Close()
				r.start(options{})
			}
		}
		r.awaitServing(2*time.Minute, "hello", "hello-00002")
		points = p.count()
		r.within(2*time.Minute, "the old revision is retired", func() bool {
			return r.revision("hello-00001").State == service.RevisionRetired && len(r.live("hello-00001")) == 0
		})
		stop()
		if n := len(list[service.Revision](r, service.KindRevision.Name, "hello")); n != 2 {
			t.Errorf("revisions = %d, want 2", n)
		}
		deploys := 0
		for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
			if s.Kind == service.WorkDeploy && s.Subject == "hello-00002" {
				deploys++
			}
			if s.Open() {
				t.Errorf("saga %s is still %s", s.ID, s.State)
			}
		}
		recorded := map[string]bool{}
		for _, e := range list[alert.Event](r, alert.KindEvent.Name, "hello") {
			if step, _, _ := strings.Cut(e.Text, ":"); e.Revision == "hello-00002" {
				recorded[step] = true
			}
		}
		for _, step := range []string{"queue", "install", "instances", "ready", "routes", "finalize"} {
			if !recorded[`deploy step "`+step+`" done`] {
				t.Errorf("no event for step %s", step)
			}
		}
		if deploys != 1 {
			t.Errorf("sagas for the new revision = %d, want 1", deploys)
		}
		if n := len(r.live("hello-00002")); n != 1 {
			t.Errorf("live instances = %d, want 1", n)
		}
		if p.count() > points {
			points = p.count()
		}
	})
	return points
}

func TestDeploy_SurvivesCrashAtEveryWrite(t *testing.T) {
	points := secondDeploy(t, 0, crashBefore)
	if points < 7 {
		t.Fatalf("writes = %d, want at least 7", points)
	}
	for _, m := range []faultMode{crashBefore, crashAfter} {
		for at := 1; at <= 8; at++ {
			t.Run(fmt.Sprintf("%s %d", m, at), func(t *testing.T) { secondDeploy(t, at, m) })
		}
	}
}

func TestDeploy_SurvivesStoreErrorAtEveryWrite(t *testing.T) {
	points := secondDeploy(t, 0, errorBeforeCommit)
	for _, m := range []faultMode{errorBeforeCommit, errorAfterCommit, unknownAfterCommit} {
		for at := 1; at <= points; at++ {
			t.Run(fmt.Sprintf("%s %d", m, at), func(t *testing.T) { secondDeploy(t, at, m) })
		}
	}
}

func TestDeploy_TakesAtMostEightCommits(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{}
		r.startKillable(p)
		r.within(time.Second, "the gateway registers", func() bool {
			_, ok := get[service.Gateway](r, service.KindGateway.Name, "g1")
			return ok
		})
		before := p.count()
		r.deploy("hello", "one")
		r.within(5*time.Second, "the deploy finishes", func() bool { return r.deploySaga("hello").State == saga.Done })
		if n := p.count() - before; n > 8 {
			t.Errorf("commits = %d, want at most 8", n)
		}
	})
}

func TestDeploy_WaitsForUnavailableStoreAtEveryWrite(t *testing.T) {
	for at := 1; at <= 8; at++ {
		withCluster(t, 1, func(r *fixture) {
			p := &faultStore{from: writes(service.KindSaga.Name, "")}
			p.hook = func(n int, _ store.Transaction) {
				if n == at {
					p.down.Store(true)
					time.AfterFunc(3*time.Second, func() { p.down.Store(false) })
				}
			}
			r.startKillable(p)
			r.deploy("hello", "one")
			r.within(time.Minute, "the deploy finishes", func() bool { return r.deploySaga("hello").State == saga.Done })
			if s := r.deploySaga("hello"); s.Attempt > 1 {
				t.Errorf("an outage after write %d caused attempt %d", at, s.Attempt)
			}
		})
	}
}

func TestGateway_RestartsWithoutStore(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{}
		c := r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stored, _ := get[service.Gateway](r, service.KindGateway.Name, "g1")
		p.down.Store(true)
		ctx, cancel := context.WithTimeout(r.t.Context(), 3*time.Second)
		defer cancel()
		g := routing.GatewayState{
			Name: "g1", Session: "next", HostAddress: stored.HostAddress, PublicAddress: stored.Public, InternalAddress: stored.Internal,
		}
		if _, err := c.AdmitGateway(ctx, g); err != nil {
			t.Errorf("a known gateway was refused: %v", err)
		}
		g.Name = "new"
		if _, err := c.AdmitGateway(ctx, g); err == nil {
			t.Error("a gateway was admitted although deploys would not wait for it")
		}
	})
}
