package leader

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// fault is the state of a replica's connection to the store.
type fault int32

const (
	healthy fault = iota
	hung
	down
	writesHang // as when PostgreSQL has lost its synchronous standby
	replaced
	rewound // it works, but has lost commits
)

var outages = map[string]fault{"hung": hung, "down": down, "writes hang": writesHang}

// replica is an Elector with its own connections to the store and to other replicas.
type replica struct {
	store.Store
	*Elector
	stop     context.CancelFunc
	fault    atomic.Int32
	isolated atomic.Bool  // from the other replicas
	exited   atomic.Bool  // so that they are refused
	delay    atomic.Int64 // for which its goroutines wait to run; a write waits ten times
	pauses   atomic.Int32 // further delays of a second
}

func (r *replica) pass(ctx context.Context, write bool) error {
	for {
		switch f := fault(r.fault.Load()); {
		case f == down:
			return store.ErrUnavailable
		case f == replaced:
			return store.ErrGone
		case f == healthy, f == rewound, f == writesHang && !write:
			return nil
		case !retry.Sleep(ctx, 10*time.Millisecond):
			return ctx.Err()
		}
	}
}

func (r *replica) Get(ctx context.Context, key store.Key) (store.Document, error) {
	if err := r.pass(ctx, false); err != nil {
		return store.Document{}, err
	}
	return r.Store.Get(ctx, key)
}

func (r *replica) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if d := time.Duration(r.delay.Load()); d > 0 && !retry.Sleep(ctx, 10*d) {
		return store.Result{}, ctx.Err()
	}
	if err := r.pass(ctx, true); err != nil {
		return store.Result{}, err
	}
	return r.Store.Apply(ctx, txn)
}

func (r *replica) Watch(ctx context.Context, after uint64) (store.Watcher, error) {
	w, err := r.Store.Watch(ctx, after)
	return stallingWatcher{w, r}, err
}

type stallingWatcher struct {
	store.Watcher
	r *replica
}

func (w stallingWatcher) Next(ctx context.Context) (store.Commit, error) {
	c, err := w.Watcher.Next(ctx)
	for w.r.pass(ctx, false) != nil && retry.Sleep(ctx, time.Second) {
	}
	if w.r.fault.CompareAndSwap(int32(rewound), int32(healthy)) {
		err = store.ErrFuture
	}
	return c, err
}

// cluster runs replicas on one store, and records whether two ever led at once.
type cluster struct {
	t          *testing.T
	store      store.Store
	exclusive  bool
	replicas   sync.Map // by address
	leaders    atomic.Int32
	overlapped atomic.Bool
}

// withCluster starts the named replicas, of which the first leads.
func withCluster(t *testing.T, name string, addresses []string, test func(*cluster, []*replica)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := &cluster{t: t, store: memory.Open(memory.Options{})}
			var all []*replica
			for _, address := range addresses {
				all = append(all, c.add(address))
				time.Sleep(1234 * time.Millisecond)
			}
			test(c, all)
			c.set(healthy, all...)
			for _, r := range all {
				r.delay.Store(0)
			}
		})
	})
}

// clockErrors has the replicas whose clocks are wrong, by address.
var clockErrors = map[string]time.Duration{"ahead": 400 * 24 * time.Hour, "behind": -2 * time.Hour}

func (c *cluster) add(address string) *replica {
	ctx, stop := context.WithCancel(c.t.Context())
	r := &replica{Store: c.store, stop: stop}
	r.Elector = New(Config{
		extraDelay: func() time.Duration {
			return time.Duration(r.delay.Load()) + time.Duration(r.pauses.Swap(0))*time.Second
		},
		Store: r, Name: address, Address: address, ExclusiveStore: c.exclusive, clockError: clockErrors[address],
		OnChange: func(leading bool) {
			if !leading {
				c.leaders.Add(-1)
			} else if c.leaders.Add(1) > 1 {
				c.overlapped.Store(true)
			}
		},
		SendClaim: func(ctx context.Context, address string, claim Claim) (bool, error) {
			to, _ := c.replicas.Load(address)
			if to.(*replica).exited.Load() {
				return false, syscall.ECONNREFUSED
			}
			if r.isolated.Load() || to.(*replica).isolated.Load() {
				<-ctx.Done()
				return false, ctx.Err()
			}
			return to.(*replica).Answer(claim), nil
		},
	})
	c.replicas.Store(address, r)
	go r.Run(ctx)
	synctest.Wait()
	return r
}

func (*cluster) set(f fault, replicas ...*replica) {
	for _, r := range replicas {
		r.fault.Store(int32(f))
	}
}

// after lets d pass, and checks that only want leads. It may be nil.
func (c *cluster) after(d time.Duration, want *replica) {
	c.t.Helper()
	time.Sleep(d)
	for address, r := range c.replicas.Range {
		if leading := r.(*replica).Leading(); leading != (r == want) {
			c.t.Errorf("after %s: %s leads: %t", d, address, leading)
		}
	}
	if c.overlapped.Load() {
		c.t.Error("two replicas led at once")
	}
}

const electionTime = leaseDuration + 3*pollInterval

func TestOutage_TermOutlastsIt(t *testing.T) {
	for name, f := range outages {
		for _, addresses := range [][]string{{"a"}, {"a", "b"}, {"a", "b", "c"}} {
			withCluster(t, name, addresses, func(c *cluster, all []*replica) {
				a := all[0]
				term := a.Term()
				c.set(f, all...)
				c.after(10*time.Minute, a)
				if err := term.Confirm(c.t.Context()); err != nil || a.StoreOutage() < 10*time.Minute {
					c.t.Errorf("Confirm = %v and StoreOutage = %s, want nil and 10m", err, a.StoreOutage())
				}
				if l := all[len(all)-1].Leader(); l.LeaseAge > renewInterval {
					c.t.Errorf("a standby doubts that the leader is alive: %+v", l)
				}
				c.set(healthy, all[1:]...) // the leader need not be the first to reconnect
				time.Sleep(2 * time.Second)
				c.set(healthy, a)
				if c.after(time.Minute, a); a.Term() != term || a.StoreOutage() != 0 || term.Commit(c.t.Context(), nil) != nil {
					c.t.Error("the term did not resume")
				}
			})
		}
	}
}

func TestOutage_ReplicaWithStoreTakesOver(t *testing.T) {
	for name, f := range outages {
		for _, isolated := range []bool{false, true} {
			withCluster(t, name+" for the leader", []string{"a", "b"}, func(c *cluster, all []*replica) {
				c.set(f, all[0])
				all[0].isolated.Store(isolated)
				c.after(electionTime, all[1])
			})
			withCluster(t, name+" until one standby reconnects", []string{"a", "b", "c"}, func(c *cluster, all []*replica) {
				term := all[0].Term()
				c.set(f, all...)
				c.after(time.Minute, all[0])
				c.set(healthy, all[2])
				all[2].isolated.Store(isolated)
				if c.after(electionTime+renewInterval, all[2]); term.Confirm(c.t.Context()) == nil {
					c.t.Error("the former leader confirmed its leadership")
				}
			})
		}
	}
}

func TestOutage_EndsTerm(t *testing.T) {
	for name, event := range map[string]func(c *cluster, a, b *replica){
		"standby is unreachable": func(_ *cluster, _, b *replica) { b.isolated.Store(true) },
		"store is replaced":      func(c *cluster, a, b *replica) { c.set(replaced, a, b) },
		"host has a later epoch": func(c *cluster, a, _ *replica) {
			if err := a.Term().RaiseEpoch(c.t.Context(), 2); !errors.Is(err, ErrDeposed) {
				c.t.Errorf("RaiseEpoch = %v, want ErrDeposed", err)
			}
		},
	} {
		withCluster(t, name, []string{"a", "b"}, func(c *cluster, all []*replica) {
			c.set(down, all...)
			c.after(time.Minute, all[0])
			event(c, all[0], all[1])
			c.after(leaseDuration+time.Millisecond, nil)
		})
	}
}

func TestOutage_LostCommitsStartNewEpoch(t *testing.T) {
	withCluster(t, "down", []string{"a"}, func(c *cluster, all []*replica) {
		c.set(down, all[0])
		c.after(time.Minute, all[0])
		c.set(rewound, all[0])
		if c.after(time.Minute, all[0]); all[0].Epoch().Number != 2 {
			c.t.Errorf("epoch = %s, want number 2", all[0].Epoch())
		}
	})
}

func TestOutage_StoppedStandbyIsNotAsked(t *testing.T) {
	withCluster(t, "hung", []string{"a", "b"}, func(c *cluster, all []*replica) {
		all[1].stop()
		all[1].isolated.Store(true)
		time.Sleep((standbyRenewals + 2) * renewInterval)
		c.set(hung, all[0])
		c.after(time.Minute, all[0])
	})
}

func TestOutage_UnknownSuccessorDeposesLeader(t *testing.T) {
	withCluster(t, "hung", []string{"a"}, func(c *cluster, all []*replica) {
		c.set(hung, all[0])
		all[0].isolated.Store(true)
		b := c.add("b")
		time.Sleep(time.Minute)
		all[0].isolated.Store(false)
		c.overlapped.Store(false) // nothing could tell a, so only its epoch fenced it
		c.after(2*time.Minute, b)
	})
}

func TestOutage_OfExclusiveStoreIsReported(t *testing.T) {
	withCluster(t, "hung", nil, func(c *cluster, _ []*replica) {
		c.exclusive = true
		a := c.add("a")
		c.set(hung, a)
		go func() { _ = a.Term().Commit(c.t.Context(), nil) }()
		if c.after(time.Minute, a); a.StoreOutage() != time.Minute {
			c.t.Errorf("StoreOutage = %s, want 1m", a.StoreOutage())
		}
		c.set(healthy, a)
		if c.after(time.Second, a); a.StoreOutage() != 0 {
			c.t.Errorf("StoreOutage = %s after the commit", a.StoreOutage())
		}
	})
}

func TestRehearse_TimesAnElectionWithoutHoldingOne(t *testing.T) {
	withCluster(t, "shared store", []string{"a", "b"}, func(c *cluster, all []*replica) {
		a := all[0]
		term := a.Term()
		for range 2 {
			if took, err := a.Rehearse(c.t.Context()); err != nil || took != leaseDuration {
				c.t.Errorf("Rehearse = %s, %v; want %s", took, err, leaseDuration)
			}
		}
		c.set(writesHang, all...)
		time.AfterFunc(time.Minute, func() { c.set(healthy, all...) })
		if took, err := a.Rehearse(c.t.Context()); err != nil || took < time.Minute {
			c.t.Errorf("with a slow store, Rehearse = %s, %v; want at least 1m", took, err)
		}
		if c.after(time.Minute, a); a.Term() != term {
			c.t.Error("the term has ended")
		}
	})
}

func TestOutage_WorkWaitsForTheStore(t *testing.T) {
	for name, f := range outages {
		withCluster(t, name, []string{"a"}, func(c *cluster, all []*replica) {
			term := all[0].Term()
			c.set(f, all...)
			time.AfterFunc(time.Minute, func() { c.set(healthy, all...) })
			var work errgroup.Group
			work.Go(func() error { return term.Commit(c.t.Context(), nil) })
			work.Go(func() error {
				_, err := term.Reader().Get(c.t.Context(), epochKey)
				return err
			})
			if err := work.Wait(); err != nil {
				c.t.Errorf("work that began during the outage failed: %v", err)
			}
		})
	}
}

func TestOutage_NextLeaderInheritsBacklog(t *testing.T) {
	for name, next := range map[string]int{"same replica": 0, "standby": 1} {
		withCluster(t, name, []string{"a", "b"}, func(c *cluster, all []*replica) {
			term := all[0].Term()
			var backlog atomic.Value
			backlog.Store("stored in time")
			term.Go(func(ctx context.Context) {
				term.ShareBacklog(ctx, func() []byte { return []byte(backlog.Load().(string)) })
			})
			if time.Sleep(time.Minute); all[1].backlog.Load() != nil {
				c.t.Error("a backlog was shared while the store worked")
			}
			c.set(down, all...)
			time.Sleep(time.Minute)
			backlog.Store("latest")
			time.Sleep(2 * renewInterval)
			all[1-next].stop()
			all[1-next].isolated.Store(true)
			c.after(time.Minute, nil)
			c.set(healthy, all[next])
			if c.after(2*electionTime, all[next]); string(all[next].Term().InheritedBacklog()) != "latest" {
				c.t.Errorf("InheritedBacklog = %q, want the latest", all[next].Term().InheritedBacklog())
			}
		})
	}
}

func TestLease_StarvedLeaderKeepsIt(t *testing.T) {
	for name, tc := range map[string]struct {
		delays   []time.Duration
		isolated bool
	}{
		"load rises, and claims fail": {[]time.Duration{150 * time.Millisecond, 300 * time.Millisecond, 600 * time.Millisecond, time.Second, 0}, true},
		"load is sudden":              {[]time.Duration{400 * time.Millisecond}, false},
	} {
		withCluster(t, name, []string{"a", "b"}, func(c *cluster, all []*replica) {
			time.Sleep(leaseDuration)
			a := all[0]
			term := a.Term()
			a.isolated.Store(tc.isolated)
			for _, d := range tc.delays {
				a.delay.Store(int64(d))
				for range 60 {
					if c.after(time.Second, a); a.Term() != term || a.StoreOutage() != 0 {
						c.t.Fatalf("with a delay of %s, the term ended or reported an outage of %s", d, a.StoreOutage())
					}
				}
			}
		})
	}
}

func TestLease_StarvedLeaderIsReplaced(t *testing.T) {
	for name, tc := range map[string]struct {
		event func(*replica)
		limit time.Duration
	}{
		"it loses the store": {func(*replica) {}, maxLeaseDuration + maxStarvedSilence + electionTime},
		"it is cut off":      {func(a *replica) { a.isolated.Store(true) }, maxLeaseDuration + electionTime},
		"it exits":           {func(a *replica) { a.exited.Store(true); a.stop() }, electionTime},
		"it was paused once": {func(a *replica) {
			a.delay.Store(0)
			time.Sleep(time.Minute)
			a.pauses.Store(1)
			time.Sleep(leaseDuration)
			a.isolated.Store(true)
		}, electionTime},
		"it had recovered": {func(a *replica) { a.delay.Store(0); time.Sleep(time.Minute); a.isolated.Store(true) }, electionTime},
	} {
		withCluster(t, name, []string{"a", "b"}, func(c *cluster, all []*replica) {
			for _, d := range []time.Duration{200 * time.Millisecond, 600 * time.Millisecond} {
				all[0].delay.Store(int64(d))
				c.after(time.Minute, all[0])
			}
			tc.event(all[0])
			c.set(hung, all[0])
			c.after(tc.limit, all[1])
		})
	}
}

func TestLease_EndsEarlyOnlyIfItsHolderRefusesAndStopsRenewing(t *testing.T) {
	withCluster(t, "crash", []string{"a", "b"}, func(c *cluster, all []*replica) {
		all[0].exited.Store(true) // as a firewall can make it seem
		c.after(time.Minute, all[0])
		c.set(hung, all[0]) // so it cannot release the lease
		all[0].stop()
		c.after(overdueAfter+2*pollInterval+releaseTimeout, all[1])
	})
}

func TestOutage_StaysReportedWhenLeaderIsStarved(t *testing.T) {
	withCluster(t, "hung", []string{"a", "b"}, func(c *cluster, all []*replica) {
		c.set(hung, all...)
		c.after(leaseDuration+time.Second, all[0])
		before := all[0].StoreOutage()
		all[0].delay.Store(int64(time.Second))
		if c.after(leaseDuration, all[0]); before == 0 || all[0].StoreOutage() != before+leaseDuration {
			c.t.Errorf("StoreOutage went from %s to %s in %s", before, all[0].StoreOutage(), leaseDuration)
		}
	})
}

func TestAlerts_NoStandby(t *testing.T) {
	for stopped, name := range []string{"leader stops", "standby stops"} {
		withCluster(t, name, []string{"a", "b"}, func(c *cluster, all []*replica) {
			want := func(after time.Duration, n int) {
				time.Sleep(after)
				if got := all[1-stopped].Alerts(); len(got) != n {
					c.t.Errorf("after %s, alerts = %v, want %d", after, got, n)
				}
			}
			want(time.Minute, 0)
			all[stopped].stop()
			want(time.Minute, 1)
		})
	}
	withCluster(t, "one replica", []string{"a"}, func(c *cluster, all []*replica) {
		if time.Sleep(time.Minute); len(all[0].Alerts()) > 0 {
			c.t.Errorf("alerts = %v", all[0].Alerts())
		}
	})
}

func TestElection_StandbyWithWrongClockIsReportedAndElectedLast(t *testing.T) {
	for address := range clockErrors {
		for how, end := range map[string]func(*cluster, *replica){
			"stops":           func(_ *cluster, r *replica) { r.stop() },
			"loses the store": func(c *cluster, r *replica) { c.set(down, r) },
		} {
			// The order of the standbys decides which one polls first.
			for _, order := range [][]string{{"a", address, "b"}, {"a", "b", address}} {
				withCluster(t, "the leader "+how+"/"+strings.Join(order, ","), order, func(c *cluster, all []*replica) {
					good, skewed := all[slices.Index(order, "b")], all[slices.Index(order, address)]
					time.Sleep(time.Minute)
					if got := all[0].Alerts(); len(got) != 1 || got[0].Reason != "StandbyClockSkew" || got[0].Details["address"] != address {
						c.t.Errorf("alerts = %v, want StandbyClockSkew for %s", got, address)
					}
					end(c, all[0])
					c.after(time.Minute, good)
					end(c, good)
					c.after(time.Minute, skewed)
				})
			}
		}
	}
}
