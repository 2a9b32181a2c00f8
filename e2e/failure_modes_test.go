//go:build slow

package e2e

import (
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestHealth_ExplainsEachFailureMode(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--instances", "10", "--readiness-probe", "/,timeoutSeconds=1", "--", testapp)
	health := func(id string) instanceHealth { return w.instances("hello")[id] }
	eventually(t, "all ten are eligible", func() bool {
		n := 0
		for _, s := range w.instances("hello") {
			if s.Verdict == "eligible" {
				n++
			}
		}
		return n == 10
	})

	defer w.startTraffic("hello", slices.Repeat([]string{w.gateway}, 6)...)() // enough traffic for a verdict, even on a busy machine
	all := w.status("hello").Instances
	eventually(t, "the instance that will return errors has recorded outcomes", func() bool {
		return strings.Contains(w.must("explain", "hello/"+all[3].ID).stdout, "0% of about")
	})

	for i, sig := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP, syscall.SIGUSR2, syscall.SIGUSR1, syscall.SIGWINCH} {
		if err := syscall.Kill(all[i].Pid, sig); err != nil {
			t.Fatal(err)
		}
	}
	killed, stalled, closed, failing, slow := all[0], all[1], all[2], all[3], all[4]
	defer func() {
		for _, id := range []string{stalled.ID, closed.ID, failing.ID, slow.ID} {
			if t.Failed() {
				t.Log(w.run("explain", "hello/"+id).all())
			}
		}
	}()

	for _, tc := range []struct {
		id, name string
		rules    []string
		wantAny  []string
	}{
		// This one is first, because its host replaces it after 30 s.
		{closed.ID, "the instance with a closed port", []string{"probe-connection-refused", "client-connection-refused", "self-reported-unready"}, []string{"refused", "not ready"}},
		{stalled.ID, "the suspended instance", []string{"failing-probes", "self-reported-unready", "failing-requests"}, []string{"timed out", "not ready", "failed"}},
		{failing.ID, "the instance that returns errors", []string{"failing-requests"}, []string{"clients see more failures on this instance"}},
		{slow.ID, "the slow instance", []string{"failing-probes", "self-reported-unready"}, []string{"timed out"}},
	} {
		eventually(t, tc.name+" is ejected by a matching rule", func() bool {
			s := health(tc.id)
			return s.Verdict == "ineligible" && slices.Contains(tc.rules, s.Rule)
		})

		out := w.must("explain", "hello/"+tc.id).stdout
		if !strings.Contains(out, "ineligible") || !strings.Contains(out, "\nnext      ") || !containsAny(out, tc.wantAny) {
			t.Errorf("incomplete explanation for %s:\n%s", tc.name, out)
		}
	}

	eventually(t, "the killed instance is replaced", func() bool {
		now := w.instances("hello")
		if s, listed := now[killed.ID]; listed && s.Verdict != "ineligible" {
			return false
		}
		for id, s := range now {
			if id != killed.ID && s.Slot == killed.Slot {
				return s.Verdict == "eligible"
			}
		}
		return false
	})

	if out := w.must("discovery", "history", "hello", "--instance", killed.ID).stdout; !strings.Contains(out, "exited") {
		t.Errorf("discovery history lacks the exit:\n%s", out)
	}
	for id, s := range w.instances("hello") {
		if broken := slices.Contains([]string{killed.ID, stalled.ID, closed.ID, failing.ID, slow.ID}, id); broken == (s.Verdict == "eligible") {
			t.Errorf("instance %s has unexpected verdict %s (rule %s)", id, s.Verdict, s.Rule)
		}
	}
	if out := w.must("instances", "hello").stdout; strings.Contains(out, "guard ") {
		t.Errorf("the fraction guard tripped with six of ten instances healthy:\n%s", out)
	}
	if err := syscall.Kill(stalled.Pid, syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the resumed instance recovers", func() bool { return health(stalled.ID).Verdict != "ineligible" })
}

func containsAny(text string, parts []string) bool {
	for _, x := range parts {
		if strings.Contains(text, x) {
			return true
		}
	}
	return false
}
