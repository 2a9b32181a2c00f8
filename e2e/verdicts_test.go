//go:build slow

package e2e

import (
	"encoding/json"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// instanceHealth is one line of `fairlead instances`.
type instanceHealth struct{ ID, Verdict, Rule, Slot string }

func (w *fixture) instances(service string) map[string]instanceHealth {
	w.t.Helper()
	var all struct{ Instances []instanceHealth }
	out := w.must("instances", service, "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		w.t.Fatalf("cannot read instances: %v\n%s", err, out)
	}
	byID := map[string]instanceHealth{}
	for _, s := range all.Instances {
		byID[s.ID] = s
	}
	return byID
}

func TestHealth_EjectsErrorRateOutlier(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--instances", "3", "--", testapp)
	done := make(chan struct{})
	var callers sync.WaitGroup
	defer callers.Wait()
	defer close(done)
	for range 4 {
		callers.Go(func() {
			for {
				select {
				case <-done:
					return
				case <-time.After(10 * time.Millisecond):
					if _, _, _, err := w.tryGet("hello", "/"); err != nil && t.Context().Err() == nil {
						t.Errorf("request failed: %v", err)
					}
				}
			}
		})
	}
	failing := w.status("hello").Instances[0]
	eventually(t, "the instance has at least 200 recorded outcomes", func() bool {
		// A long clean history makes the failure rate rise gradually, through the degraded state.
		return regexp.MustCompile(`0% of about [2-9]\d\d`).MatchString(w.must("explain", "hello/"+failing.ID).stdout)
	})

	if err := syscall.Kill(failing.Pid, syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the instance is ejected for failing requests", func() bool {
		s := w.instances("hello")[failing.ID]
		return s.Verdict == "ineligible" && s.Rule == "failing-requests"
	})

	for id, s := range w.instances("hello") {
		if id != failing.ID && s.Verdict != "eligible" {
			t.Errorf("healthy instance = %+v, want eligible", s)
		}
	}
	explanation := w.must("explain", "hello/"+failing.ID).stdout
	for _, want := range []string{"ineligible", "failing-requests", "% elsewhere)", "of 1 clients see more failures on this instance", "\nnext      "} {
		if !strings.Contains(explanation, want) {
			t.Errorf("explain output lacks %q:\n%s", want, explanation)
		}
	}
	history := w.must("discovery", "history", "hello", "--instance", failing.ID).stdout
	degraded, out := strings.Index(history, "elevated-errors"), strings.Index(history, "failing-requests")
	if degraded < 0 || out < degraded {
		t.Errorf("the instance was not degraded before it was ejected:\n%s", history)
	}
	if s := w.status("hello").Instances[0]; s.Eligibility != "ineligible" || s.State != "unhealthy" {
		t.Errorf("instance status = %+v, want live and ineligible", s)
	}
}
