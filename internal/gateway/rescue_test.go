package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// side is a revision that answers with its name, and with the status that the query gives under that name.
type side struct {
	name     string
	requests atomic.Int64
}

func (s *side) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.requests.Add(1)
	status := http.StatusOK
	if text := r.URL.Query().Get(s.name); text == "drop" {
		panic(http.ErrAbortHandler)
	} else if text != "" {
		_, _ = fmt.Sscan(text, &status) // the tests give numbers
	}
	if r.URL.Query().Has("maintenance") {
		w.Header().Set("Retry-After", "60")
	}
	body, _ := io.ReadAll(r.Body)
	w.WriteHeader(status)
	fmt.Fprint(w, strings.TrimSpace(s.name+" "+r.Header.Get("Fairlead-Attempt")+" "+string(body)))
}

// trialRoute gives revision 2 of hello all traffic and the tag next, with revision 1 as its baseline.
func trialRoute() routing.Route {
	trial := canary("hello", 100)
	trial.Splits[0].SessionsOnly, trial.Splits[1].Baseline = true, revision("hello", 1)
	return trial
}

func startTrial(t *testing.T, edit func(*routing.Route)) (r *fixture, revisionSide, baselineSide *side) {
	r, revisionSide, baselineSide = newFixture(t), &side{name: "new"}, &side{name: "old"}
	h := r.host("h1")
	h.offer(instance{ID: "old", Service: "hello", Revision: revision("hello", 1), Address: r.backend(baselineSide)}, 4)
	h.offer(instance{ID: "new", Service: "hello", Revision: revision("hello", 2), Address: r.backend(revisionSide)}, 4)
	trial := trialRoute()
	if edit != nil {
		edit(&trial)
	}
	r.tables.publish(1, trial)
	h.synced()
	return r, revisionSide, baselineSide
}

func TestRescue_AnswersSafeRequestsFromTheBaseline(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		request, host, body string
		idempotent          bool
		want                string
	}{
		{request: "GET /", want: "200 new"},
		{request: "GET /?new=500", want: "200 old rescue"},
		{request: "GET /?new=drop", want: "200 old rescue"},
		{request: "GET /?new=500&old=404", want: "500 new rescue"},
		{request: "GET /?new=500&old=401", want: "500 new rescue"},
		{request: "GET /?new=401", want: "401 new"},
		{request: "GET /?new=404", want: "404 new"},
		{request: "GET /?new=429", want: "429 new"},
		{request: "GET /?new=503&maintenance", want: "503 new"},
		{request: "GET /?new=500", host: "next---", want: "500 new"},
		{request: "GET /?new=500", body: "x", want: "500 new  x"},
		{request: "GET /app.3f2a1b4c.js?new=404", want: "200 old rescue"},
		{request: "POST /?new=500", want: "500 new"},
		{request: "DELETE /?new=500", want: "500 new"},
		{request: "POST /?new=500", body: "order", idempotent: true, want: "200 old rescue order"},
	} {
		r, _, baseline := startTrial(t, func(route *routing.Route) { route.Limits.Idempotent = c.idempotent })
		method, path, _ := strings.Cut(c.request, " ")
		resp, body := r.do(r.request(method, c.host+"hello.localhost", path, strings.NewReader(c.body)))
		if got := fmt.Sprint(resp.StatusCode, " ", body); got != c.want {
			t.Errorf("%s: got %q, want %q", c.request, got, c.want)
		}
		if !strings.HasSuffix(strings.TrimSuffix(c.want, " order"), "rescue") && baseline.requests.Load() > 0 {
			t.Errorf("%s reached the baseline", c.request)
		}
	}
}

func TestRescue_BreakerMovesAllTraffic(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"GET", "POST"} {
		r, revisionSide, baselineSide := startTrial(t, nil)
		sent, failed := 0, 0
		for ; len(r.g.Convictions()) == 0 && sent < 200; sent++ {
			if resp, _ := r.do(r.request(method, "hello.localhost", "/cart/17?new=500", nil)); resp.StatusCode != http.StatusOK {
				failed++
			}
		}
		c := r.g.Convictions()["hello"]
		if c.Request != method+" /cart/*" || c.Status != "500" || c.BaselineStatus != "200" || c.Baseline != revision("hello", 1) {
			t.Fatalf("after %d requests: %+v", sent, c)
		}
		attempts := revisionSide.requests.Load() + baselineSide.requests.Load()
		if method == "GET" && failed > 0 || method == "POST" && (failed > 10 || attempts != int64(sent)) {
			t.Errorf("%d of %d %ss failed, in %d attempts", failed, sent, method, attempts)
		}
		if _, body := r.do(r.request("POST", "hello.localhost", "/other", nil)); body != "old" {
			t.Errorf("with the breaker open, %q answered", body)
		}
		r.tables.publish(2, route("hello", 2)) // an operator keeps the revision
		if _, body := r.get("hello.localhost", "/"); body != "new" || len(r.g.Convictions()) > 0 {
			t.Errorf("after the trial, %q answered", body)
		}
	}
}

func TestRescue_KeepsItsEvidenceWhileTheBaselineHasNoShare(t *testing.T) {
	t.Parallel()
	r, _, _ := startTrial(t, nil)
	for sent := 0; len(r.g.Convictions()) == 0 && sent < 200; sent++ {
		r.do(r.request("GET", "hello.localhost", "/cart?new=500", nil))
	}
	// A gateway does this to a route that gives the baseline a share before the view does.
	check := canary("hello", 90)
	check.Splits[1].Baseline = revision("hello", 1)
	r.tables.publish(2, check.WithoutShares([]string{revision("hello", 1)}))
	if _, body := r.do(r.request("GET", "hello.localhost", "/other", nil)); body != "old" || len(r.g.Convictions()) != 1 {
		t.Errorf("got %q, with the convictions %+v", body, r.g.Convictions())
	}
}

func TestRescue_EndsWhenTheBaselineStops(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	h.offer(instance{ID: "old", Service: "hello", Revision: revision("hello", 1), Address: r.backend(named("old"))}, 4)
	h.offer(instance{ID: "new", Service: "hello", Revision: revision("hello", 2), Address: r.backend(&side{name: "new"})}, 4)
	r.tables.publish(1, trialRoute())
	h.synced()
	until(t, "the breaker opens", func() bool {
		r.get("hello.localhost", "/?new=500")
		return len(r.g.Convictions()) > 0
	})
	h.terminating("old") // while the gateway's route still names it
	h.barrier()
	for _, path := range []string{"/", "/?new=500"} {
		if _, body := r.get("hello.localhost", path); body != "new" {
			t.Errorf("%s was answered with %q", path, body)
		}
	}
}

func TestRescue_DoesNotWaitForABusyBaseline(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	h.offer(instance{ID: "old", Service: "hello", Revision: revision("hello", 1), Address: r.backend(named("old"))}, 0)
	h.offer(instance{ID: "new", Service: "hello", Revision: revision("hello", 2), Address: r.backend(&side{name: "new"})}, 4)
	r.tables.publish(1, trialRoute())
	h.synced()
	if resp, body := r.get("hello.localhost", "/?new=500"); resp.StatusCode != http.StatusInternalServerError {
		t.Errorf("got %d: %s", resp.StatusCode, body)
	}
}

func TestRescue_GivesUpOnABaselineThatHangs(t *testing.T) {
	t.Parallel()
	r, revisionSide, _ := startStalling(t, 4, nil)
	revisionSide.open()
	if got := <-r.inBackground("GET", "/?new=500", ""); !strings.HasPrefix(got, "500 new") {
		t.Errorf("got %q", got)
	}
}

func TestRescue_DoesNotConvictARevisionForOneHost(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	good, bad := r.host("h1"), r.host("h2")
	good.offer(instance{ID: "old", Service: "hello", Revision: revision("hello", 1), Address: r.backend(&side{name: "old"})}, 4)
	good.offer(instance{ID: "new", Service: "hello", Revision: revision("hello", 2), Address: r.backend(&side{name: "new"})}, 0) // always busy
	for _, id := range []string{"a", "b", "c"} {
		bad.offer(instance{ID: id, Service: "hello", Revision: revision("hello", 2), Address: r.backend(&side{name: "bad"})}, 4)
	}
	r.tables.publish(1, trialRoute())
	good.synced()
	bad.synced()
	for range 100 {
		if _, body := r.get("hello.localhost", "/?bad=500"); !strings.HasPrefix(body, "old") {
			t.Fatalf("got %q", body)
		}
	}
	if found := r.g.Convictions(); len(found) > 0 {
		t.Errorf("convicted for %+v", found)
	}
}
