package sinks

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/sink"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/sink/sinktest"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/remote"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/memory"
)

const first, second = "10.0.0.1:80", "10.0.0.2:80"

var errDown = errors.New("connection refused")

type fixture struct {
	*Manager
	t       *testing.T
	store   store.Store
	lb      *sinktest.Memory
	views   *sinktest.Leader
	resign  func()
	deposed atomic.Bool
}

// fencedStore rejects all commits once the fixture's leader is deposed.
type fencedStore struct {
	store.Store
	deposed *atomic.Bool
}

func (s fencedStore) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if s.deposed.Load() {
		return store.Result{}, errDown
	}
	return s.Store.Apply(ctx, txn)
}

// elect starts a new leader, which publishes a view with the given addresses.
func (f *fixture) elect(addresses ...string) {
	f.resign()
	f.views = sinktest.NewLeader()
	f.Manager = New(Config{Store: f.store, SharedStore: true, Feed: f.views.Feed, Acks: f.views.Acks, NewDestination: func(spec *pb.SinkSpec) (Destination, error) {
		if spec.GetHaproxy() == nil {
			return Destination{}, errcode.Invalid
		}
		return Destination{
			Type: "memory", ID: spec.GetHaproxy().GetBackend(), Delay: time.Minute, Interval: time.Second,
			Open: func(_ context.Context, o sink.Owner, l sink.Ledger) (sink.Driver, error) { return f.lb.Open(o, l), nil },
		}, nil
	}})
	_, f.resign = leadertest.Start(f.t, fencedStore{f.store, &f.deposed}, f.Manager)
	f.views.Publish(sinktest.View(addresses...))
}

func specFor(backend string) *pb.SinkSpec {
	return &pb.SinkSpec{Service: sinktest.Service, Type: &pb.SinkSpec_Haproxy{Haproxy: &pb.HAProxySink{Backend: backend}}}
}

func (f *fixture) set(spec *pb.SinkSpec, o SetOptions, want string) SetResult {
	f.t.Helper()
	r, err := f.Set(f.t.Context(), "lb", spec, o)
	if err != nil {
		r.Result = string(errcode.CodeOf(err))
	}
	if r.Result != want {
		f.t.Errorf("Set = %+v, %v; want %s", r, err, want)
	}
	return r
}

func (f *fixture) delete(o DeleteOptions, wantDeleted bool, want errcode.Code) {
	f.t.Helper()
	if _, deleted, err := f.Delete(f.t.Context(), "lb", o); deleted != wantDeleted || errcode.CodeOf(err) != want {
		f.t.Errorf("Delete(%+v) = %v, %v", o, deleted, err)
	}
}

// expect checks the number of sinks and the destination's entries, once they have settled.
func (f *fixture) expect(sinks int, addresses ...string) {
	f.t.Helper()
	time.Sleep(time.Minute)
	if list, _ := f.List(); len(list) != sinks || !slices.Equal(f.lb.Addresses(), addresses) {
		f.t.Errorf("sinks = %+v, entries = %v; want %d and %v", list, f.lb.Addresses(), sinks, addresses)
	}
}

func (f *fixture) fail(err error) { f.lb.Edit(func() { f.lb.ReadErr = err }) }

func TestManager(t *testing.T) {
	spec := specFor("web")
	add := func(f *fixture) {
		f.set(spec, SetOptions{}, "created")
		f.expect(1, first, second)
	}
	for name, script := range map[string]func(f *fixture){
		"dry run": func(f *fixture) {
			if r := f.set(spec, SetOptions{DryRun: true}, "created"); len(r.Changes) != 2 || !r.Reachable {
				f.t.Errorf("preview = %+v", r)
			}
			f.expect(0)
			add(f)
			f.delete(DeleteOptions{DryRun: true, Force: true}, false, "")
			f.delete(DeleteOptions{DryRun: true, KeepEntries: true}, false, "")
			f.expect(1, first, second)
		},
		"bad input": func(f *fixture) {
			f.set(&pb.SinkSpec{Service: "web"}, SetOptions{}, "invalid")
			f.set(&pb.SinkSpec{Service: "web", Type: spec.Type, Delay: durationpb.New(time.Hour)}, SetOptions{}, "invalid")
			f.fail(remote.Errorf(remote.NotFound, "", "no such backend"))
			f.set(spec, SetOptions{}, "invalid")
			v := sinktest.View(first)
			v.Callers = []string{"service/shop"}
			f.views.Publish(v)
			f.set(spec, SetOptions{}, "forbidden")
			f.delete(DeleteOptions{}, false, errcode.NotFound)
			f.expect(0)
		},
		"update": func(f *fixture) {
			add(f)
			f.lb.TakeCalls()
			f.set(spec, SetOptions{}, "unchanged")
			f.set(specFor("other"), SetOptions{}, "conflict")
			f.set(&pb.SinkSpec{Service: "web", Type: spec.Type, Delay: durationpb.New(time.Second)}, SetOptions{}, "updated")
			if f.expect(1, first, second); f.lb.TakeCalls() != "" {
				f.t.Error("an update rewrote the entries")
			}
		},
		"same destination": func(f *fixture) {
			add(f)
			if _, err := f.Set(f.t.Context(), "second", spec, SetOptions{}); !errors.Is(err, errcode.Conflict) {
				f.t.Errorf("Set = %v, want a conflict", err)
			}
			if _, err := f.Set(f.t.Context(), "second", specFor("other"), SetOptions{DryRun: true}); err != nil {
				f.t.Error(err)
			}
			f.expect(1, first, second)
		},
		"unreachable": func(f *fixture) {
			f.fail(errDown)
			f.set(spec, SetOptions{}, "created")
			synctest.Wait()
			if len(f.ServiceAlerts("web")) != 0 || len(f.Explain("web")) != 2 {
				f.t.Errorf("at first: alerts %v, explanation %v", f.ServiceAlerts("web"), f.Explain("web"))
			}
			f.expect(1)
			if alerts := f.ServiceAlerts("web"); len(alerts) != 1 || alerts[0].Details["cause"] != string(remote.Unreachable) {
				f.t.Errorf("alerts = %v", alerts)
			}
			f.fail(nil)
			f.expect(1, first, second)
		},
		"new leader": func(f *fixture) {
			add(f)
			f.fail(errDown)
			if f.elect(first); f.views.MayStop(second) {
				f.t.Error("a stop does not wait for the sink")
			}
			f.fail(nil)
			f.expect(1, first)
		},
		"deposed leader": func(f *fixture) {
			add(f)
			f.deposed.Store(true)
			f.views.Publish(sinktest.View(first))
			f.expect(1, first, second)
		},
		"remove": func(f *fixture) {
			add(f)
			f.delete(DeleteOptions{}, false, errcode.Conflict)
			f.expect(1, first, second)
			f.delete(DeleteOptions{Force: true}, true, "")
			f.expect(0)
		},
		"removal survives the leader": func(f *fixture) {
			add(f)
			f.fail(errDown)
			f.delete(DeleteOptions{}, false, errcode.Unavailable)
			f.delete(DeleteOptions{Force: true}, false, "")
			f.elect(first, second)
			f.fail(nil)
			f.expect(0)
		},
		"keep entries": func(f *fixture) {
			add(f)
			ctx, claims := f.t.Context(), []netip.AddrPort{netip.MustParseAddrPort(first)}
			l := ledger{f.store, f.term.Load().leader, f.term.Load().runners()[0].record}
			err := l.Save(ctx, claims)
			if got, _ := l.Load(ctx); err != nil || !slices.Equal(got, claims) {
				f.t.Errorf("claims = %v, %v", got, err)
			}
			f.delete(DeleteOptions{KeepEntries: true}, true, "")
			f.views.Publish(sinktest.View(first))
			f.expect(0, first, second)
			err = l.Save(ctx, claims)
			if got, _ := l.Load(ctx); err == nil || len(got) > 0 {
				f.t.Errorf("claims outlive the sink: %v, %v", got, err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fixture{t: t, store: memory.New(memory.Options{}).Open(), lb: &sinktest.Memory{}, resign: func() {}}
				defer f.store.Close()
				defer func() { f.resign() }()
				f.elect(first, second)
				script(f)
			})
		})
	}
}
