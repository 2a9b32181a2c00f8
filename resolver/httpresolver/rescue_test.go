package httpresolver_test

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/view"
)

// startTrial gives the revision "new" all traffic, with "old" as its baseline. Each answers with its name, and with the
// status that the query gives under that name.
func startTrial(t *testing.T, a view.Attributes, options ...httpresolver.Option) (_ *fixture, attempts *atomic.Int64) {
	w, attempts := newFixture(t, options...), new(atomic.Int64)
	for _, id := range []string{"new.0", "new.1", "old.0"} {
		name := id[:3]
		w.addInstance(id, func(w http.ResponseWriter, r *http.Request) {
			attempts.Add(1)
			if r.URL.Query().Get(name) == "drop" {
				panic(http.ErrAbortHandler)
			}
			if status, err := strconv.Atoi(r.URL.Query().Get(name)); err == nil {
				w.WriteHeader(status)
			}
			fmt.Fprint(w, strings.TrimSpace(name+" "+r.Header.Get("Fairlead-Attempt")))
		})
		w.endpoints[len(w.endpoints)-1].Revision = name
	}
	a.Tags = []view.Tag{{Name: "next", Revisions: []string{"new"}}}
	a.Shares = []view.Share{{Percent: 100, Revisions: []string{"new"}, Baseline: "old"}, {Revisions: []string{"old"}, SessionsOnly: true}}
	w.publishWith(a)
	return w, attempts
}

func (w *fixture) answer(request string) string {
	method, path, _ := strings.Cut(request, " ")
	req, _ := http.NewRequestWithContext(w.t.Context(), method, "http://payments"+path, nil)
	status, body, err := w.send(req)
	if err != nil {
		return "error"
	}
	return fmt.Sprint(status, " ", body)
}

func TestRescue_AnswersSafeRequestsFromTheBaseline(t *testing.T) {
	for _, c := range []struct {
		request, want string
		service       view.Attributes
		options       []httpresolver.Option
	}{
		{request: "GET /", want: "200 new"},
		{request: "GET /?new=500", want: "200 old rescue"},
		{request: "GET /?new=drop", want: "200 old rescue"},
		{request: "GET /?new=500&old=404", want: "500 new rescue"},
		{request: "GET /?new=404", want: "404 new"},
		{request: "POST /?new=500", want: "500 new"},
		{request: "POST /?new=drop", want: "error"},
		{request: "DELETE /?new=500", want: "500 new"},
		{request: "POST /?new=500", service: view.Attributes{Idempotent: true}, want: "200 old rescue"},
		{request: "GET /?new=500", service: view.Attributes{NoRescue: true}, want: "500 new"},
		{request: "GET /?new=500", options: []httpresolver.Option{httpresolver.Attempts(1)}, want: "500 new"},
		{request: "GET /?new=500", options: []httpresolver.Option{httpresolver.PickOptions(resolver.Tag("next"))}, want: "500 new"},
	} {
		w, attempts := startTrial(t, c.service, c.options...)
		if got := w.answer(c.request); got != c.want || !strings.HasSuffix(got, "rescue") && attempts.Load() != 1 {
			t.Errorf("%s: got %q after %d attempts, want %q", c.request, got, attempts.Load(), c.want)
		}
	}
}

func TestRescue_BreakerMovesAllRequestsWhileTheTrialLasts(t *testing.T) {
	for method, maxFailures := range map[string]int{"GET": 0, "POST": 12} {
		w, attempts := startTrial(t, view.Attributes{})
		const requests = 200
		failed := 0
		for range requests {
			if !strings.HasPrefix(w.answer(method+" /cart?new=500"), "200 old") {
				failed++
			}
		}
		if failed > maxFailures || method == "POST" && attempts.Load() != requests {
			t.Errorf("%d of %d %ss failed, in %d attempts", failed, requests, method, attempts.Load())
		}
		if got := w.answer("POST /other"); got != "200 old" {
			t.Errorf("with the breaker open, got %q", got)
		}
		w.publishWith(view.Attributes{Shares: []view.Share{{Percent: 100, Revisions: []string{"new"}}}})
		if got := w.answer("POST /other"); got != "200 new" {
			t.Errorf("after the trial, got %q", got)
		}
	}
}
