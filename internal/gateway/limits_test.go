package gateway_test

import (
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestIdleTimeout_FreesCredit(t *testing.T) {
	t.Parallel()
	for code, handler := range map[string]http.HandlerFunc{
		"slow-reader": func(w http.ResponseWriter, _ *http.Request) { io.Copy(w, endlessReader{}) },
		"deadline": func(w http.ResponseWriter, q *http.Request) {
			io.WriteString(w, "half")
			http.NewResponseController(w).Flush()
			<-q.Context().Done()
		},
	} {
		for _, version := range []string{"http", "http2"} {
			t.Run(code+" "+version, func(t *testing.T) {
				withFirstByteLimit(t, func(t *testing.T, limit time.Duration) bool {
					var log logBuffer
					r := newFixture(t, logAccessTo(&log))
					if version == "http2" {
						r.useHTTP2()
					}
					r.serveAt(r.dualBackend(handler), version, 1)
					r.limitFirstByte(limit)
					resp := r.open("/")
					if entry := log.entry(t); resp.StatusCode != 200 || entry["error"] != code {
						return false
					}
					r.awaitPermits(0)
					if _, err := io.Copy(io.Discard, resp.Body); err == nil {
						t.Error("the response appears complete")
					}
					return true
				})
			})
		}
	}
}

func TestIdleTimeout_RestartsWithProgress(t *testing.T) {
	t.Parallel()
	withFirstByteLimit(t, func(t *testing.T, limit time.Duration) bool {
		r := newFixture(t)
		r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			for range 6 {
				io.WriteString(w, "x")
				http.NewResponseController(w).Flush()
				<-time.After(limit / 4)
			}
		}))
		r.limitFirstByte(limit)
		body, err := io.ReadAll(r.open("/").Body)
		return err == nil && string(body) == "xxxxxx"
	})
}

func TestUpgrades_HaveTheirOwnLimitAndDelayDrain(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.MaxUpgrades = 3 })
	mux := http.NewServeMux()
	mux.HandleFunc("/socket", webSocketEcho)
	mux.Handle("/", respondWith("ok"))
	h := r.serve("hello", 2, mux)
	sockets := []*websocket.Conn{dialSocket(t, r), dialSocket(t, r), dialSocket(t, r)}
	if _, body := r.get("hello.localhost", "/"); body != "ok" {
		t.Errorf("response = %q", body)
	}
	q := r.request("GET", "hello.localhost", "/socket", nil)
	q.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
	resp, body := r.do(q)
	wantResponse(t, resp, body, 503, "too-many-upgrades")
	if got := r.g.Saturation()["hello"]; got != (routing.Saturation{Upgrades: true}) {
		t.Errorf("saturation = %+v", got)
	}

	h.terminating("hello-a")
	for i, c := range sockets {
		r.awaitMetric(float64(len(sockets)-i), "fairlead_gateway_upgrades")
		r.awaitMetric(1, "fairlead_gateway_credits")
		c.CloseNow()
	}
	h.await("all credits", func() bool { return h.returned["hello-a"] == 2 })
}

func TestSaturation_ReportsBusyInstances(t *testing.T) {
	t.Parallel()
	r, g := newFixture(t), newGate()
	r.serve("hello", 1, g)
	first := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	second := r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil))
	<-g.in
	until(t, "saturation is reported", func() bool { return r.g.Saturation()["hello"].Requests })
	close(g.open)
	<-g.in
	<-first
	<-second
	if got := r.g.Saturation(); len(got) > 0 {
		t.Errorf("saturation = %+v", got)
	}
}

func TestSaturation_ReportsCreditsThatOtherGatewaysHold(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 0, respondWith("ok"))
	ctx, cancel := context.WithCancel(t.Context())
	waiting := r.doAsync(ctx, r.request("GET", "hello.localhost", "/", nil))
	until(t, "saturation is reported", func() bool { return r.g.Saturation()["hello"].Requests })
	cancel()
	<-waiting
}
