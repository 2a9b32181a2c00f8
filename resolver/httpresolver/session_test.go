package httpresolver_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// addNamed adds instances that answer with their IDs.
func (w *fixture) addNamed(ids ...string) {
	for _, id := range ids {
		w.addInstance(id, func(rw http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(rw, id) })
	}
}

// wantOneInstance sends several requests, and returns the instance that must have answered them all.
func (w *fixture) wantOneInstance() (id string) {
	w.t.Helper()
	for i := range 20 {
		_, got, err := w.do(http.MethodGet, "")
		if err != nil || i > 0 && got != id {
			w.t.Fatalf("the session moved from %q to %q (%v)", id, got, err)
		}
		id = got
	}
	return id
}

func TestSession_CookieFollowsItsInstance(t *testing.T) {
	cookie := &rules.Affinity{Cookie: "cart"}
	for name, publish := range map[string]func(*fixture){
		"service": func(w *fixture) { w.publishView(view.Attributes{SessionAffinity: true}) },
		"rule":    func(w *fixture) { w.publishRules(rules.Rule{Name: "cart", Affinity: cookie}) },
		"two back ends": func(w *fixture) {
			w.publishRules(rules.Rule{Affinity: cookie, Backends: []rules.Backend{{Service: "payments", Weight: 1}, {Service: "other", Weight: 1}}})
			w.server.Set("other", startEcho(w.t, "other"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			w.client.Jar, _ = cookiejar.New(nil)
			w.addNamed("a", "b", "c", "d")
			publish(w)
			first := w.wantOneInstance()
			if name == "two back ends" {
				return
			}
			w.addNamed("e", "f")
			if publish(w); w.wantOneInstance() != first {
				t.Error("new instances moved the session")
			}
			all := slices.Clone(w.endpoints)
			if i := slices.IndexFunc(all, func(e view.Endpoint) bool { return e.ID == first }); name == "rule" {
				w.endpoints[i].FailingRoutes = "cart"
			} else {
				w.endpoints = slices.Delete(w.endpoints, i, i+1)
			}
			publish(w)
			second := w.wantOneInstance()
			w.endpoints = all
			if publish(w); second == first || w.wantOneInstance() != second {
				t.Errorf("the session went from %s to %s, and must stay there", first, second)
			}
		})
	}
}

func TestSession_StaysOnAStandbyRevision(t *testing.T) {
	for name, c := range map[string]struct {
		sessionsOnly bool
		verdict      view.Verdict
		want         string
	}{
		"on standby": {true, view.Eligible, "old"},
		"unhealthy":  {true, view.Ineligible, "new"},
		"no traffic": {false, view.Eligible, "new"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			jar, _ := cookiejar.New(nil)
			w.addNamed("new", "old")
			w.endpoints[0].Revision, w.endpoints[1].Revision = "new", "old"
			publish := func(primary string, other view.Share) {
				w.publishView(view.Attributes{SessionAffinity: true, Shares: []view.Share{{Percent: 100, Revisions: []string{primary}}, other}})
			}
			publish("old", view.Share{Revisions: []string{"new"}})
			w.client.Jar = jar
			w.wantOneInstance()
			w.endpoints[1].Verdict = c.verdict
			if publish("new", view.Share{Revisions: []string{"old"}, SessionsOnly: c.sessionsOnly}); w.wantOneInstance() != c.want {
				t.Errorf("the session is not on %s", c.want)
			}
			if w.client.Jar = nil; w.wantOneInstance() != "new" {
				t.Error("requests without a session went to the old revision")
			}
		})
	}
}

func TestSession_HeaderSelectsTheSameInstanceAsTheNodeProxy(t *testing.T) {
	w := newFixture(t)
	w.addNamed("a", "b", "c", "d")
	for i, revision := range []string{"old", "old", "new", "new"} {
		w.endpoints[i].Revision = revision
	}
	set := &rules.Set{Name: "httproute.payments", Rules: []rules.Rule{{
		Matches: []rules.Match{{}}, Backends: []rules.Backend{{Service: "payments", Weight: 1}}, Affinity: &rules.Affinity{Header: "user"},
	}}}
	w.publishView(view.Attributes{
		Rules: rules.Encode(set), Shares: []view.Share{{Percent: 70, Revisions: []string{"old"}}, {Percent: 30, Revisions: []string{"new"}}},
	})
	resolution, _ := w.r.Resolve("payments")
	dispatcher := gateway.NewDispatcher(gateway.DispatcherConfig{
		OnRefused: func(string, string) {}, Retries: prometheus.NewCounter(prometheus.CounterOpts{Name: "retries"}), Log: slog.New(slog.DiscardHandler),
	}, resolution.View)
	defer dispatcher.Close()
	proxy := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		dispatcher.ServeHTTP(rw, r, "", gateway.ApplyRules(rw, r, rules.NewTable([]*rules.Set{set})))
	}))
	defer proxy.Close()
	get := func(viaProxy bool, user string) (id, token string) {
		client, url := w.client, "http://payments/"
		if viaProxy {
			client, url = proxy.Client(), proxy.URL
		}
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		req.Header.Set("User", user)
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return string(body), resp.Header.Get("User")
	}
	used := map[string]bool{}
	for i := range 60 {
		user, viaProxy := fmt.Sprint("user-", i), i%2 == 0
		own, unexpected := get(viaProxy, user)
		fresh, token := get(viaProxy, "")
		used[own] = true
		for value, want := range map[string]string{user: own, token: fresh} {
			if got, renewed := get(!viaProxy, value); got != want || renewed+unexpected != "" || token == "" {
				t.Errorf("%q reached %s instead of %s; tokens: %q", value, got, want, []string{token, renewed, unexpected})
			}
		}
	}
	if len(used) != len(w.endpoints) {
		t.Errorf("the sessions use only %v", used)
	}
}
