package viewclient

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/view"
)

// writeReport answers req as a gateway with the credential signer does.
func writeReport(w http.ResponseWriter, req *http.Request, signer credential.Source, body string) {
	_ = crossregion.SignReport(w.Header(), signer, req.URL.Query().Get("nonce"), []byte(body))
	fmt.Fprint(w, body)
}

func TestPoller_AcceptsOnlySignedReports(t *testing.T) {
	ca, other := mtlstest.NewCA(t, identity.CAOptions{}), mtlstest.NewCA(t, identity.CAOptions{})
	gateway := ca.Issue("gateway/g")
	const body = `{"sequence": 7}`
	router, v := regionRouter{wake: make(chan struct{}, 1), views: map[string]routedView{}}, &view.Service{}
	v.Failover.Gateways, v.Revoked = []string{"127.0.0.1:80"}, []string{"gateway/stolen"}
	router.route("web", v)
	poller := signalPoller{Trust: ca.Issue("caller/c"), Revoked: router.isRevoked}
	for name, c := range map[string]struct {
		signer        credential.Source
		nonce, signed string
	}{
		"valid":           {gateway, "n", body},
		"unsigned":        {},
		"another cluster": {other.Issue("gateway/g"), "n", body},
		"another role":    {ca.Issue("caller/g"), "n", body},
		"revoked":         {ca.Issue("gateway/stolen"), "n", body},
		"replayed":        {gateway, "earlier", body},
		"altered":         {gateway, "n", `{"sequence": 6}`},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if c.signer != nil {
				_ = crossregion.SignReport(w.Header(), c.signer, c.nonce, []byte(c.signed))
			}
			fmt.Fprint(w, body)
		}))
		got, err := poller.get(t.Context(), server.Client().Transport, server.URL, "n", time.Minute)
		if server.Close(); (err == nil) != (name == "valid") || (got.Sequence == 7) != (err == nil) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func TestPoller_SkipsFailedAndOutdatedGateways(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gateway := mtlstest.NewCA(t, identity.CAOptions{}).Issue("gateway/g")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		// Every gateway fails long polls, so the poller visits them all.
		sequences := map[string]int{"current:80": 7, "outdated:80": 6}
		dial := func(_ context.Context, _, address string) (net.Conn, error) {
			if address == "down:80" {
				return nil, errors.New("connection refused")
			}
			client, server := net.Pipe()
			go func() {
				defer server.Close()
				req, err := http.ReadRequest(bufio.NewReader(server))
				if address == "hanging:80" {
					<-ctx.Done()
				} else if err == nil && req.Host == signalHost && !req.URL.Query().Has("after") {
					w := httptest.NewRecorder()
					writeReport(w, req, gateway, fmt.Sprintf(`{"sequence": %d}`, sequences[address]))
					_ = w.Result().Write(server)
				}
			}()
			return client, nil
		}
		var got []uint64
		signalPoller{
			Gateways: func() []string { return []string{"current:80", "down:80", "hanging:80", "outdated:80"} },
			OnSignal: func(s federation.GatewayReport) { got = append(got, s.Sequence) },
			Dial:     dial, Trust: gateway, Log: slog.New(slog.DiscardHandler),
		}.Run(ctx)
		if len(got) < 5 || !slices.IsSorted(got) || got[len(got)-1] != 7 {
			t.Errorf("sequences = %v, want several that end with 7 and never decrease", got)
		}
	})
}

func TestPoller_UsesTLSIfTheListenerRequiresIt(t *testing.T) {
	gateway := mtlstest.NewCA(t, identity.CAOptions{}).Issue("gateway/g")
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS.ServerName == signalHost {
			writeReport(w, r, gateway, `{"sequence": 7}`)
		}
	}))
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var got federation.Signal
	signalPoller{
		Gateways: func() []string { return []string{view.MTLSScheme + server.Listener.Addr().String()} },
		OnSignal: func(s federation.GatewayReport) { got = s.Signal; cancel() }, Trust: gateway, Log: slog.New(slog.DiscardHandler),
	}.Run(ctx)
	if got.Sequence != 7 {
		t.Errorf("signal = %+v", got)
	}
}

func TestRegionRouter_UsesGatewaysOnceMostInstancesAreReplaced(t *testing.T) {
	r := regionRouter{wake: make(chan struct{}, 1), views: map[string]routedView{}}
	viewOf := func(ids ...string) *view.Service {
		v := &view.Service{Attributes: view.Attributes{Failover: view.Failover{Gateways: []string{"10.0.0.1:80"}}}}
		for _, id := range ids {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Weight: view.FullWeight})
		}
		return v
	}
	web, other := viewOf("web.0", "web.1", "web.2"), viewOf("other.1")
	r.route("web", web)
	if changed := r.setSignal(&federation.GatewayReport{Replaced: []string{federation.Digest("web.1")}}); len(changed) != 1 {
		t.Errorf("the views to deliver again are %v", changed)
	}
	if got := r.route("web", web); got.Standby != nil || len(got.Endpoints) != 2 {
		t.Errorf("view = %+v, want only the two remaining instances", got)
	}
	// This gateway's views are newer than the client's, and no longer list web.1.
	r.setSignal(&federation.GatewayReport{Replaced: []string{federation.Digest("web.0")}})
	got := r.route("web", web)
	if _, listed := got.Endpoint("web.1"); listed || got.Standby == nil || got.Standby.InRotation() != 1 || !got.Endpoints[0].IsActivator() {
		t.Errorf("view = %+v, want the gateway, and the remaining instance as standby", got)
	}
	if next := viewOf("web.2", "web.3"); r.route("other", other) != other || r.route("web", next) != next {
		t.Error("a view without the replaced instance was changed")
	}
	if r.setSignal(nil); r.route("web", web) != web {
		t.Error("the report outlasted the outage")
	}
}

func TestRegionRouter_EjectsUnreadyInstancesDownToTheFloor(t *testing.T) {
	r := regionRouter{wake: make(chan struct{}, 1), views: map[string]routedView{}}
	for _, tc := range []struct {
		floor         view.GuardFloor
		unready, want string
	}{
		{0, "a", "bcz"},
		{0, "b", "acz"},
		{0, "ab", "abcz"},
		{0, "az", "bcz"}, // z is the only instance of its revision
		{view.NoFloor, "ab", "cz"},
		{view.NoFloor, "abc", "abcz"},
		{0, "", "abcz"},
	} {
		v := &view.Service{}
		v.GuardFloor, v.Failover.Gateways = tc.floor, []string{"10.0.0.1:80"}
		var report federation.GatewayReport
		for _, id := range "abcz" {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: string(id), Revision: map[rune]string{'z': "new"}[id], Weight: view.FullWeight})
		}
		for _, id := range tc.unready {
			report.Unready = append(report.Unready, federation.Digest(string(id)))
		}
		slices.Sort(report.Unready)
		r.route("web", v)
		redelivered, got := r.setSignal(&report), ""
		for _, e := range r.route("web", v).Endpoints {
			if e.InRotation() {
				got += e.ID
			}
		}
		if got != tc.want || len(redelivered) != 1 || v.InRotation() != 4 {
			t.Errorf("%+v: %q are in rotation, and %v are delivered again", tc, got, redelivered)
		}
	}
}

func TestPoller_ReportsNothingWithoutAGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gateway := mtlstest.NewCA(t, identity.CAOptions{}).Issue("gateway/g")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var got []federation.GatewayReport
		dial := func(context.Context, string, string) (net.Conn, error) {
			if len(got) > 0 {
				return nil, errors.New("connection refused")
			}
			client, server := net.Pipe()
			go func() {
				defer server.Close()
				if req, err := http.ReadRequest(bufio.NewReader(server)); err == nil {
					w := httptest.NewRecorder()
					writeReport(w, req, gateway, `{"unready": ["a"]}`)
					_ = w.Result().Write(server)
				}
			}()
			return client, nil
		}
		signalPoller{
			Gateways: func() []string { return []string{"gateway:80"} },
			OnSignal: func(r federation.GatewayReport) { got = append(got, r) },
			Dial:     dial, Trust: gateway, Log: slog.New(slog.DiscardHandler),
		}.Run(ctx)
		if len(got) != 1 {
			t.Errorf("reports = %+v, want only the gateway's", got)
		}
	})
}

func TestRegionRouter_KeepsWhatGatewaysReported(t *testing.T) {
	r, v := regionRouter{wake: make(chan struct{}, 1), views: map[string]routedView{}}, &view.Service{}
	v.Failover.Gateways = []string{"10.0.0.1:80"}
	for _, id := range "abcs" {
		e := view.Endpoint{ID: string(id), Weight: view.FullWeight}
		federation.SetServing(&e, id != 's')
		v.Endpoints = append(v.Endpoints, e)
	}
	digests := func(ids string) (out []string) {
		for _, id := range ids {
			out = append(out, federation.Digest(string(id)))
		}
		return out
	}
	for i, step := range []struct {
		report *federation.GatewayReport
		want   string
	}{
		{&federation.GatewayReport{Unready: digests("a")}, "bc"},
		{&federation.GatewayReport{Partial: true}, "bc"},
		{&federation.GatewayReport{}, "abc"},
		{&federation.GatewayReport{Standbys: digests("abcs")}, ""},
		{&federation.GatewayReport{Primaries: digests("s")}, "s"},
		{&federation.GatewayReport{}, "s"},
		{&federation.GatewayReport{Primaries: digests("s"), Replaced: digests("s")}, "activator/@gateway/10.0.0.1:80"},
		{nil, "abc"},
	} {
		r.setSignal(step.report)
		got := ""
		for _, e := range r.route("web", v).Endpoints {
			if e.InRotation() {
				got += e.ID
			}
		}
		if got != step.want {
			t.Errorf("step %d: %q are in rotation, want %q", i, got, step.want)
		}
	}
}

func TestClient_KeepsWhatGatewaysReportedAcrossARestart(t *testing.T) {
	for _, tc := range []struct {
		report federation.GatewayReport
		want   string
	}{
		{federation.GatewayReport{Unready: []string{federation.Digest("a")}}, "bc"},
		{federation.GatewayReport{Replaced: []string{federation.Digest("b")}}, "ac"},
		{federation.GatewayReport{Primaries: []string{federation.Digest("s")}, Standbys: []string{federation.Digest("a")}}, "bcs"},
	} {
		for _, inUse := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				cfg := Config{Name: "agent", Dir: t.TempDir(), Servers: []string{"control"}, Failover: true}
				cfg.Credential = mtlstest.NewCA(t, identity.CAOptions{}).Issue("caller/c")
				c, _ := Open(cfg)
				restart := func() {
					c.StopPersisting()
					c, _ = Open(cfg)
				}
				expect := func(when, want string) {
					got := ""
					for _, e := range c.View("web").Endpoints {
						if e.InRotation() {
							got += e.ID
						}
					}
					if got != want {
						t.Errorf("%+v, %s: %q are in rotation, want %q", tc.report, when, got, want)
					}
				}
				v := &view.Service{Name: "web", Epoch: view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}}
				v.Version, v.Failover.Gateways = view.Version{Incarnation: "i", Epoch: 1, Counter: 1}, []string{"no port:"}
				for _, id := range "abcs" {
					e := view.Endpoint{ID: string(id), Address: string(id) + ":80", Weight: view.FullWeight, Verdict: view.Eligible}
					federation.SetServing(&e, id != 's')
					v.Endpoints = append(v.Endpoints, e)
				}
				c.Subscribe("web")
				if err := c.apply(viewdiff.NewChange(nil, v)); err != nil {
					t.Fatal(err)
				}
				c.applySignal(&tc.report)
				if restart(); inUse {
					c.PublishCached("web")
				}
				ctx, cancel := context.WithCancel(t.Context())
				go c.followSignal(ctx)
				time.Sleep(time.Minute)
				expect("without a gateway", tc.want)
				c.conn.mu.Lock()
				c.conn.serverAddr, c.conn.relayStale = "control", true
				c.conn.mu.Unlock()
				c.conn.setRelayStale(false)
				synctest.Wait()
				expect("once the views are current", "abc")
				cancel()
				synctest.Wait()
				restart()
				expect("after another restart", "abc")
			})
		}
	}
}
