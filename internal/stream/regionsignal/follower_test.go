package regionsignal

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

type sourceFunc func(context.Context) Reading

func (f sourceFunc) poll(ctx context.Context) Reading { return f(ctx) }

// testGateway is the part of a gateway that follows the signal. It must be used in a synctest bubble.
type testGateway struct {
	federation.Holder
	*Follower
	stop func()
}

func startGateway(t *testing.T, path string, sources federation.SignalSources, open func(federation.SignalSources) []source) *testGateway {
	g, log := &testGateway{}, slog.New(slog.DiscardHandler)
	g.Update(func(s *federation.State) { s.SignalSources = sources })
	acceptor := OpenGatewayAcceptor(&g.Holder, path, log)
	g.Follower = NewFollower(&g.Holder, "gateway", log)
	g.open = open
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { g.Run(ctx, acceptor) })
	g.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(g.stop)
	synctest.Wait()
	return g
}

// after returns the signal that is in effect once d has passed.
func (g *testGateway) after(d time.Duration) federation.Signal {
	time.Sleep(d)
	synctest.Wait()
	s, _ := g.Get()
	return s.Signal
}

func (g *testGateway) deliver(sources federation.SignalSources, signal federation.Signal) federation.Signal {
	g.Update(func(s *federation.State) { s.SignalSources, s.LeaderSignal = sources, signal })
	return g.after(0)
}

func TestFollower_KeepsSignalUnlessDocumentIsValidAndNewer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, cache := tempPath(t), tempPath(t)
		k := newKey(path)
		put(t, path, signed(t, k, signalOf(5, "eu")))
		g := startGateway(t, cache, k.SignalSources, openSources)
		wantSignal(t, g.after(0), 5, "eu")
		for problem, content := range map[Problem][]byte{
			Stale:        signed(t, k, signalOf(4)),
			Conflict:     signed(t, k, signalOf(5, "us")),
			Untrusted:    signed(t, newKey(), signalOf(6)),
			AllOff:       signed(t, k, signalOf(6, "ap", "eu", "us")),
			SequenceJump: signed(t, k, signalOf(1<<40)),
			Malformed:    []byte("<html>"),
			Missing:      nil,
		} {
			if put(t, path, content); content == nil {
				check(t, os.Remove(path))
			}
			wantSignal(t, g.after(pollInterval), 5, "eu")
			g.stop()
			g = startGateway(t, cache, k.SignalSources, openSources)
			wantSignal(t, g.after(0), 5, "eu")
			wantProblems(t, g.Status().Readings, problem)
		}
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(g.Follower, NewFollower(&federation.Holder{}, "leader", g.log))
		if families, err := registry.Gather(); err != nil || len(families) < 5 {
			t.Errorf("got %d metrics, error %v", len(families), err)
		}
		put(t, path, signed(t, k, signalOf(6)))
		wantSignal(t, g.after(pollInterval), 6)
	})
}

func TestFollower_HungLocationDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := tempPath(t)
		k := newKey(path)
		hung := sourceFunc(func(ctx context.Context) Reading {
			<-ctx.Done()
			return Reading{Location: "hung", Err: ctx.Err()}
		})
		g := startGateway(t, tempPath(t), k.SignalSources, func(s federation.SignalSources) []source { return append([]source{hung}, openSources(s)...) })
		put(t, path, signed(t, k, signalOf(1, "eu")))
		wantSignal(t, g.after(pollInterval), 1, "eu")
	})
}

func TestFollower_NewGatewayStartsFromLeadersSignal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, cache := tempPath(t), tempPath(t)
		k := newKey(path)
		put(t, path, signed(t, k, signalOf(3, "us")))
		g := startGateway(t, cache, federation.SignalSources{}, openSources)
		if _, err := os.Stat(cache); err == nil {
			t.Error("a gateway without a signal wrote a file")
		}
		wantSignal(t, g.deliver(k.SignalSources, signalOf(5, "eu")), 5, "eu")
		wantProblems(t, g.Status().Readings, Stale)

		put(t, path, signed(t, k, signalOf(8, "ap")))
		wantSignal(t, g.after(pollInterval), 8, "ap")
		wantSignal(t, g.deliver(k.SignalSources, signalOf(6)), 8, "ap")
		wantSignal(t, g.deliver(federation.SignalSources{}, signalOf(7)), 7) // the sources were removed
	})
}

func TestFollower_GatewayAppliesSignalThatItCannotSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, dir := tempPath(t), tempPath(t)
		k := newKey(path)
		put(t, path, signed(t, k, signalOf(1, "eu")))
		put(t, dir, nil)
		g := startGateway(t, filepath.Join(dir, "cache"), k.SignalSources, openSources)
		if wantSignal(t, g.after(0), 1, "eu"); g.Status().AcceptErr == nil {
			t.Fatal("the failure is not reported")
		}
		check(t, os.Remove(dir))
		check(t, os.Mkdir(dir, 0o700))
		g.after(pollInterval)
		check(t, g.Status().AcceptErr)
	})
}
