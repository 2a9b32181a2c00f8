package evacuation

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/stream/regionsignal"
)

type replica struct {
	*SignalManager
	resources tabletest.Resources[*pb.SignalSourcesSpec]
	stop      func()
	// first is the signal that the term's other tasks started with.
	first federation.Signal
}

func start(t *testing.T, st *table.DB, region string) *replica {
	holder, elector := &federation.Holder{}, leader.New(leader.Config{Store: st, Tables: st, Name: "a", ExclusiveStore: true})
	r := &replica{SignalManager: NewSignalManager(SignalConfig{Store: st, Elector: elector, Holder: holder, Region: region, Log: slog.New(slog.DiscardHandler)})}
	r.resources = tabletest.Register(&resource.Registry{DB: st}, KindSignal, r.SignalManager)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		elector.Run(ctx, r, leader.Func(func(ctx context.Context, _ *leader.Term) {
			state, _ := holder.Get()
			r.first = state.Signal
			<-ctx.Done()
		}))
	})
	r.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(r.stop)
	elector.AwaitTerm(ctx)
	synctest.Wait()
	return r
}

func (r *replica) set(ctx context.Context, sources federation.SignalSources, o resource.Options) (*pb.ResourceResult, error) {
	return r.resources.Apply(ctx, apikind.Singleton, regionsignal.SourcesProto(sources), o)
}

// want checks the leader's signal and alerts after the next poll.
func (r *replica) want(t *testing.T, sequence uint64, off []string, reasons ...alert.Reason) {
	t.Helper()
	time.Sleep(time.Second)
	synctest.Wait()
	_, state, err := r.current()
	var got []alert.Reason
	for _, a := range r.Alerts() {
		got = append(got, a.Reason)
	}
	if err != nil || state.Signal.Sequence != sequence || !slices.Equal(regionsignal.OffRegions(state.Signal), off) || !slices.Equal(got, reasons) {
		t.Fatalf("got %+v, alerts %v, error %v; want sequence %d, %v off, alerts %v", state.Signal, got, err, sequence, off, reasons)
	}
}

// newSignal returns the sources and the writer of a signal that has not been published.
func newSignal(t *testing.T) (federation.SignalSources, *regionsignal.Writer) {
	dir := t.TempDir()
	k := &regionsignal.KeyFile{
		SignalSources: federation.SignalSources{Federation: "prod", Locations: []string{filepath.Join(dir, "signal")}}, Regions: []string{"eu", "us"},
	}
	k.Generate()
	must(t)(nil, k.Create(filepath.Join(dir, "key")))
	w, err := regionsignal.OpenWriter(filepath.Join(dir, "key"))
	must(t)(w, err)
	return k.SignalSources, w
}

func must(t *testing.T) func(any, error) { return fails(t, "") }

func fails(t *testing.T, want errcode.Code) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if (err == nil) != (want == "") || err != nil && errcode.CodeOf(err) != want {
			t.Fatalf("got error %v, want code %q", err, want)
		}
	}
}

func TestSignals_NewLeaderRejectsReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, st, eu := t.Context(), tabletest.Open(t, memory.Open(memory.Options{})), []string{"eu"}
		defer st.Close()
		sources, w := newSignal(t)
		must(t)(w.Publish(ctx, regionsignal.PublishOptions{}))
		old, err := os.ReadFile(sources.Locations[0])
		must(t)(old, err)
		r := start(t, st, "eu")
		must(t)(r.set(ctx, sources, resource.Options{}))
		must(t)(w.TurnOff(ctx, "eu", federation.RegionSignal{Reason: "test"}))
		r.want(t, 2, eu)
		r.stop()

		must(t)(nil, os.WriteFile(sources.Locations[0], old, 0o600))
		r = start(t, st, "eu")
		defer r.stop()
		if !r.first.Regions["eu"].Off {
			t.Errorf("the term began with %+v", r.first)
		}
		r.want(t, 2, eu, "SignalLocationFailing", "SignalUnavailable")
		must(t)(nil, os.WriteFile(sources.Locations[0], []byte("forged"), 0o600))
		r.want(t, 2, eu, "SignalRejected", "SignalUnavailable")
		must(t)(w.TurnOn(ctx, "eu"))
		r.want(t, 3, nil)
	})
}

func TestSignals_ChangeOfSourcesKeepsSequence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, st := t.Context(), tabletest.Open(t, memory.Open(memory.Options{}))
		defer st.Close()
		sources, w := newSignal(t)
		r := start(t, st, "ap")
		fails(t, errcode.Invalid)(r.set(ctx, sources, resource.Options{})) // no document
		must(t)(w.Publish(ctx, regionsignal.PublishOptions{}))
		fails(t, errcode.Invalid)(r.set(ctx, sources, resource.Options{})) // ap is not listed
		r.stop()

		r = start(t, st, "eu")
		defer r.stop()
		must(t)(r.set(ctx, sources, resource.Options{DryRun: true}))
		r.want(t, 0, nil)
		must(t)(w.TurnOff(ctx, "us", federation.RegionSignal{Reason: "test"}))
		must(t)(r.set(ctx, sources, resource.Options{}))
		fails(t, errcode.Conflict)(r.resources.Delete(ctx, apikind.Singleton, resource.Options{}))
		r.want(t, 2, []string{"us"})
		must(t)(r.resources.Delete(ctx, apikind.Singleton, resource.Options{Force: true}))
		r.want(t, 3, nil)

		sources, w = newSignal(t)
		must(t)(w.Publish(ctx, regionsignal.PublishOptions{}))
		fails(t, errcode.Conflict)(r.set(ctx, sources, resource.Options{}))
		_, state, _ := r.current()
		must(t)(w.Publish(ctx, regionsignal.PublishOptions{Adopted: &state.Signal}))
		must(t)(r.set(ctx, sources, resource.Options{}))
		r.want(t, 4, nil)
	})
}
