//go:build slow

package e2e

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// getWithTimeout sends one request and ignores the result.
func (w *fixture) getWithTimeout(service string, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(w.t.Context(), timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+w.gateway+"/", nil)
	if err != nil {
		w.t.Error(err)
		return
	}
	req.Host = service + ".localhost"
	if resp, err := http.DefaultClient.Do(req); err == nil {
		_ = resp.Body.Close()
	}
}

func TestHealth_EjectsHungInstanceThatPassesProbes(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--instances", "3", "--", testapp)
	done := make(chan struct{})
	var callers sync.WaitGroup
	defer callers.Wait()
	defer close(done)
	for range 12 {
		callers.Go(func() {
			for {
				select {
				case <-done:
					return
				case <-time.After(10 * time.Millisecond):
					w.getWithTimeout("hello", time.Second)
				}
			}
		})
	}
	stuck := w.status("hello").Instances[0]
	eventually(t, "the instance has recorded outcomes", func() bool {
		return strings.Contains(w.must("explain", "hello/"+stuck.ID).stdout, "0% of about")
	})

	if err := syscall.Kill(stuck.Pid, syscall.SIGVTALRM); err != nil {
		t.Fatal(err)
	}
	output := ""
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(output)
		}
	})
	// The gateway sends the instance only a trickle, so explain may list no recent requests after the ejection.
	eventually(t, "explain mentions the abandoned requests", func() bool {
		output = w.must("explain", "hello/"+stuck.ID).stdout
		return strings.Contains(output, "requests were abandoned because this instance sent no data")
	})
	eventually(t, "the hung instance is ejected for failing requests", func() bool {
		s := w.instances("hello")[stuck.ID]
		return s.Verdict == "ineligible" && s.Rule == "failing-requests"
	})

	for id, s := range w.instances("hello") {
		if id != stuck.ID && s.Verdict != "eligible" {
			t.Errorf("healthy instance = %+v, want eligible", s)
		}
	}
}
