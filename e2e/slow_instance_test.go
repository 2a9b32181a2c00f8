//go:build slow

package e2e

import (
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

func TestHealth_EjectsSlowInstance(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--instances", "4", "--", testapp)
	done := make(chan struct{})
	var callers sync.WaitGroup
	defer callers.Wait()
	defer close(done)
	callers.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(25 * time.Millisecond):
				callers.Go(func() { w.getWithTimeout("hello", 10*time.Second) })
			}
		}
	})
	slow := w.status("hello").Instances[0]
	eventually(t, "the instance has recorded outcomes", func() bool {
		return strings.Contains(w.must("explain", "hello/"+slow.ID).stdout, "0% of about")
	})

	if err := syscall.Kill(slow.Pid, syscall.SIGWINCH); err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	for _, verdict := range []string{"degraded", "ineligible"} {
		eventually(t, "the slow instance is "+verdict, func() bool { return w.instances("hello")[slow.ID].Verdict == verdict })
		t.Logf("%s after %s", verdict, time.Since(start).Round(time.Second))
	}

	for _, args := range [][]string{{"explain", "hello"}, {"explain", "hello/" + slow.ID}, {"discovery", "history", "hello"}} {
		output := w.must(args...).stdout
		if t.Log(output); !strings.Contains(output, "slow: median about") {
			t.Errorf("%v does not give the reason", args)
		}
	}
	for id, s := range w.instances("hello") {
		if id != slow.ID && s.Verdict != "eligible" {
			t.Errorf("healthy instance = %+v, want eligible", s)
		}
	}
}
