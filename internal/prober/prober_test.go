package prober

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startProber starts a prober and returns it with a channel of its results.
func startProber(t *testing.T, targets ...Target) (*Prober, <-chan Sample) {
	t.Helper()
	seen := make(chan Sample, 1000)
	p := New(Config{Report: func(l Sample) { seen <- l }})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { p.Run(ctx) })
	t.Cleanup(func() { cancel(); wg.Wait() })
	p.Assign(targets)
	return p, seen
}

func next(t *testing.T, seen <-chan Sample) Sample {
	t.Helper()
	select {
	case l := <-seen:
		return l
	case <-time.After(20 * time.Second):
		t.Fatal("no probe result within 20s")
		return Sample{}
	}
}

func listener(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func TestProbe_FailsIfWrongInstanceResponds(t *testing.T) {
	var responder string // set before each probe
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Fairlead-Instance", responder) }))
	t.Cleanup(web.Close)
	dial := (&net.Dialer{}).DialContext
	for _, x := range []struct {
		responder string
		want      eligibility.ProbeResult
	}{{"i1", eligibility.Good}, {"i2", eligibility.Failed}, {"", eligibility.Good}} {
		responder = x.responder
		target := Target{ID: "i1", Address: web.Listener.Addr().String(), Check: fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP}}}
		if l := runCheck(t.Context(), dial, &netprobe.Target{ID: target.ID, Address: target.Address}, target.Check); l.Result != x.want {
			t.Errorf("responder %q: unexpected result %v", x.responder, l)
		}
	}
}

func TestProbe_Results(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/bad":
			w.WriteHeader(http.StatusInternalServerError)
		case "/slow":
			<-r.Context().Done()
		}
	}))
	t.Cleanup(web.Close)
	at := web.Listener.Addr().String()
	calls := grpc.NewServer()
	state := health.NewServer()
	state.SetServingStatus("down", healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(calls, state)
	l := listener(t)
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := grpctest.Serve(calls, l); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { calls.Stop(); serving.Wait() })
	for _, x := range []struct {
		name    string
		address string
		check   fleet.Probe
		want    eligibility.ProbeResult
	}{
		{"tcp accepted", at, fleet.Probe{}, eligibility.Good},
		{"tcp refused", porttest.Refusing(t).Address(), fleet.Probe{}, eligibility.Refused},
		{"http 200", at, fleet.Probe{Type: fleet.ProbeHTTP}, eligibility.Good},
		{"http 500", at, fleet.Probe{Type: fleet.ProbeHTTP, Path: "/bad"}, eligibility.Failed},
		{"http refused", porttest.Refusing(t).Address(), fleet.Probe{Type: fleet.ProbeHTTP}, eligibility.Refused},
		{"http hangs", at, fleet.Probe{Type: fleet.ProbeHTTP, Path: "/slow", Timeout: 100 * time.Millisecond}, eligibility.TimedOut},
		{"not http", l.Addr().String(), fleet.Probe{Type: fleet.ProbeHTTP}, eligibility.Failed},
		{"grpc serving", l.Addr().String(), fleet.Probe{Type: fleet.ProbeGRPC}, eligibility.Good},
		{"grpc not serving", l.Addr().String(), fleet.Probe{Type: fleet.ProbeGRPC, GRPCService: "down"}, eligibility.Failed},
		{"grpc refused", porttest.Refusing(t).Address(), fleet.Probe{Type: fleet.ProbeGRPC}, eligibility.Refused},
	} {
		t.Run(x.name, func(t *testing.T) {
			target := Target{Address: x.address, Check: fleet.NetworkCheck{Probe: x.check}}
			if target.Check.Timeout == 0 {
				target.Check.Timeout = 10 * time.Second
			}
			if l := runCheck(t.Context(), new(net.Dialer).DialContext, &netprobe.Target{ID: target.ID, Address: target.Address}, target.Check); l.Result != x.want {
				t.Errorf("%s (%s); want %s", l.Result, l.Detail, x.want)
			} else if minBytes := map[fleet.ProbeType]int{fleet.ProbeHTTP: connectBytes + 50, fleet.ProbeGRPC: connectBytes + 100}[x.check.Type]; x.want == eligibility.Good && (l.Bytes < max(minBytes, connectBytes) || l.Bytes > 3000) {
				t.Errorf("implausible probe size: %d bytes", l.Bytes)
			}
		})
	}
}

func TestProber_ProbesPeriodically(t *testing.T) {
	l := listener(t)
	_, seen := startProber(t, Target{ID: "i", Address: l.Addr().String(), Interval: 20 * time.Millisecond})
	for range 5 {
		if got := next(t, seen); got.ID != "i" || got.Result != eligibility.Good {
			t.Fatalf("got %+v", got)
		}
	}
}

func TestProber_SoleProberRetriesRefusal(t *testing.T) {
	p, seen := startProber(t, Target{ID: "i", Address: porttest.Refusing(t).Address(), Interval: time.Hour, SoleProber: true})
	p.ProbeNow("i")
	if one, two := next(t, seen), next(t, seen); one.Result != eligibility.Refused || two.Result != eligibility.Refused {
		t.Errorf("got %+v and %+v", one, two)
	}
}

func TestProber_ProbeNow(t *testing.T) {
	l := listener(t)
	p, seen := startProber(t, Target{ID: "i", Address: l.Addr().String(), Interval: time.Hour})
	p.ProbeNow("i")
	next(t, seen)
}

func TestProber_StopsProbingUnassignedTarget(t *testing.T) {
	l := listener(t)
	target := Target{ID: "i", Address: l.Addr().String(), Interval: time.Millisecond}
	p, seen := startProber(t, target)
	next(t, seen)
	other := target
	other.ID = "j"
	p.Assign([]Target{other})
	for range 20 { // probes of the old target may be in flight
		if got := next(t, seen); got.ID == "j" {
			return
		}
	}
	t.Error("old target is still probed")
}

func TestProber_HungTargetDoesNotDelayOthers(t *testing.T) {
	hung := listener(t) // accepts in the kernel, and never answers
	healthy := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(healthy.Close)
	targets := []Target{{ID: "well", Address: healthy.Listener.Addr().String(), Check: fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP, Timeout: 10 * time.Second}}, Interval: 10 * time.Millisecond}}
	for i := range 20 {
		targets = append(targets, Target{ID: fmt.Sprint(i), Address: hung.Addr().String(), Check: fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeHTTP, Timeout: 2 * time.Second}}, Interval: 10 * time.Millisecond})
	}
	_, seen := startProber(t, targets...)
	for n := 0; n < 5; {
		if next(t, seen).ID == "well" {
			n++
		}
	}
}

func TestProber_FailureThreshold(t *testing.T) {
	hang := func(context.Context, string, string) (net.Conn, error) {
		c, _ := net.Pipe()
		return c, nil
	}
	dropPackets := func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for name, tc := range map[string]struct {
		dial   netprobe.Dial
		period time.Duration
		want   time.Duration // until the first reported failure
	}{
		"hung program":              {hang, 0, 6 * time.Second},
		"hung program, long period": {hang, 10 * time.Second, 20 * time.Second},
		"unreachable machine":       {dropPackets, 10 * time.Second, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			p := New(Config{Dial: tc.dial, Report: func(Sample) { cancel() }})
			probe := fleet.Probe{Type: fleet.ProbeHTTP, Period: tc.period}.WithReadinessDefaults()
			p.Assign([]Target{{ID: "i", Address: "i:80", Interval: 5 * time.Second, Check: fleet.NetworkCheck{Probe: probe}}})
			p.ProbeNow("i")
			start := time.Now()
			p.Run(ctx)
			if got := time.Since(start); got < tc.want || got > tc.want*5/4 {
				t.Errorf("%s: reported after %s, want %s", name, got, tc.want)
			}
		})
	}
}
