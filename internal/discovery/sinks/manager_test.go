package sinks

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/sinktest"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const first, second = "10.0.0.1:80", "10.0.0.2:80"

var errDown = errors.New("connection refused")

type fixture struct {
	*Manager
	t       *testing.T
	store   *table.DB
	sinks   tabletest.Resources[*pb.SinkSpec]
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
	_, f.resign = leadertest.Start(f.t, f.store, f.Manager)
	f.sinks = tabletest.Register(&resource.Registry{DB: f.store}, Kind, f.Manager)
	f.views.Publish(sinktest.View(addresses...))
}

func specFor(backend string) *pb.SinkSpec {
	return &pb.SinkSpec{Service: sinktest.Service, Type: &pb.SinkSpec_Haproxy{Haproxy: &pb.HAProxySink{Backend: backend}}}
}

// check compares the action of a change or, if it fails, its error code with want.
func (f *fixture) check(r *pb.ResourceResult, err error, want string) {
	f.t.Helper()
	got := strings.ToLower(strings.TrimPrefix(r.GetAction().String(), "ACTION_"))
	if err != nil {
		got = string(errcode.CodeOf(err))
	}
	if got != want {
		f.t.Errorf("got %v, %v; want %s", r, err, want)
	}
}

func (f *fixture) set(spec *pb.SinkSpec, o resource.Options, want string) *pb.ResourceResult {
	f.t.Helper()
	r, err := f.sinks.Apply(f.t.Context(), "lb", spec, o)
	f.check(r, err, want)
	return r
}

func (f *fixture) delete(o resource.Options, want string) {
	f.t.Helper()
	r, err := f.sinks.Delete(f.t.Context(), "lb", o)
	f.check(r, err, want)
}

// expect checks the number of sinks and the destination's entries, once they have settled.
func (f *fixture) expect(sinks int, addresses ...string) {
	f.t.Helper()
	time.Sleep(time.Minute)
	if list, _ := f.List(); len(list) != sinks || !slices.Equal(f.lb.Addresses(), addresses) {
		f.t.Errorf("sinks = %+v, entries = %v; want %d and %v", list, f.lb.Addresses(), sinks, addresses)
	}
}

func (f *fixture) write(k kind.Any, name, body string) {
	f.t.Helper()
	var tx records.Tx
	tx.Add(store.Write{Key: store.Key{Kind: k.String(), Name: name}, Unconditional: true, Body: []byte(body)})
	if err := tx.Commit(f.t.Context(), f.store); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) denySink() {
	f.write(policy.Kind, sinktest.Service, `{"allowedCallers": ["service/shop"]}`)
}

func (f *fixture) fail(err error) { f.lb.Edit(func() { f.lb.ReadErr = err }) }

func TestManager(t *testing.T) {
	spec := specFor("web")
	add := func(f *fixture) {
		f.set(spec, resource.Options{}, "created")
		f.expect(1, first, second)
	}
	for name, script := range map[string]func(f *fixture){
		"dry run": func(f *fixture) {
			if r := f.set(spec, resource.Options{DryRun: true}, "created"); len(r.GetNotes()) != 2 || r.GetNotes()[0].GetReason() != "SinkEntry" {
				f.t.Errorf("preview = %+v", r)
			}
			f.expect(0)
			add(f)
			f.delete(resource.Options{DryRun: true, Force: true}, "deleting")
			f.delete(resource.Options{DryRun: true, Orphan: true}, "deleted")
			f.expect(1, first, second)
		},
		"bad input": func(f *fixture) {
			f.set(&pb.SinkSpec{Service: "web"}, resource.Options{}, "invalid")
			f.set(&pb.SinkSpec{Service: "web", Type: spec.Type, Delay: durationpb.New(time.Hour)}, resource.Options{}, "invalid")
			f.fail(remote.Errorf(remote.NotFound, "", "no such backend"))
			f.set(spec, resource.Options{}, "invalid")
			f.denySink()
			f.set(spec, resource.Options{}, "forbidden")
			f.delete(resource.Options{}, string(errcode.NotFound))
			f.expect(0)
		},
		"update": func(f *fixture) {
			add(f)
			f.lb.TakeCalls()
			f.set(spec, resource.Options{}, "unchanged")
			f.set(specFor("other"), resource.Options{}, "conflict")
			f.set(&pb.SinkSpec{Service: "web", Type: spec.Type, Delay: durationpb.New(time.Second)}, resource.Options{}, "updated")
			if f.expect(1, first, second); f.lb.TakeCalls() != "" {
				f.t.Error("an update rewrote the entries")
			}
		},
		"unchanged but denied": func(f *fixture) {
			add(f)
			f.denySink()
			f.set(spec, resource.Options{}, "forbidden")
		},
		"corrupt": func(f *fixture) {
			add(f)
			f.write(Kind, "lb", `{"spec": 1}`)
			f.delete(resource.Options{}, string(errcode.Unavailable))
			f.delete(resource.Options{Force: true}, "deleted")
			f.expect(0, first, second)
		},
		"same destination": func(f *fixture) {
			add(f)
			if _, err := f.sinks.Apply(f.t.Context(), "second", spec, resource.Options{}); !errors.Is(err, errcode.Conflict) {
				f.t.Errorf("Apply = %v, want a conflict", err)
			}
			if _, err := f.sinks.Apply(f.t.Context(), "second", specFor("other"), resource.Options{DryRun: true}); err != nil {
				f.t.Error(err)
			}
			f.expect(1, first, second)
		},
		"unreachable": func(f *fixture) {
			f.fail(errDown)
			f.set(spec, resource.Options{}, "created")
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
			f.delete(resource.Options{}, string(errcode.Conflict))
			f.expect(1, first, second)
			f.delete(resource.Options{Force: true}, "deleted")
			f.expect(0)
		},
		"removal survives the leader": func(f *fixture) {
			add(f)
			f.fail(errDown)
			f.delete(resource.Options{}, string(errcode.Unavailable))
			f.delete(resource.Options{Force: true}, "deleting")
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
			f.delete(resource.Options{Orphan: true}, "deleted")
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
				f := &fixture{t: t, lb: &sinktest.Memory{}, resign: func() {}}
				f.store = tabletest.Open(t, fencedStore{memory.Open(memory.Options{}), &f.deposed})
				defer f.store.Close()
				defer func() { f.resign() }()
				f.elect(first, second)
				script(f)
			})
		})
	}
}
