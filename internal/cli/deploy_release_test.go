package cli

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestSplitCommand(t *testing.T) {
	for line, want := range map[string][]string{
		" ":                             nil,
		"python  manage.py migrate":     {"python", "manage.py", "migrate"},
		`app --where 'a > $b' "c d" ''`: {"app", "--where", "a > $b", "c d", ""},
		`app --to=" x"y`:                {"app", "--to= xy"},
	} {
		if got := splitCommand(line); !slices.Equal(got, want) {
			t.Errorf("splitCommand(%q) = %q, want %q", line, got, want)
		}
	}
	for _, line := range []string{"a && b", "a\nb", `a "$B"`, "A=1 b", "a *.sql", `a b\ c`, "a 'b"} {
		if got := splitCommand(line); !slices.Equal(got, []string{"sh", "-c", line}) {
			t.Errorf("splitCommand(%q) = %q, want a shell", line, got)
		}
	}
}

func TestDefaultWait_DoesNotCountAReleaseCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		limit := defaultWait(nil)
		p := &progressPrinter{out: &printer{Writer: t.Output()}, shown: map[string]bool{}}
		p.clock = &waitClock{timer: time.AfterFunc(limit, cancel), limit: limit}
		p.printStep(&fairleadv1.StepProgress{Step: "release", State: "running"})
		time.Sleep(time.Hour)
		p.printStep(&fairleadv1.StepProgress{Step: "release", State: "done"})
		start := time.Now()
		if <-ctx.Done(); time.Since(start) != limit {
			t.Errorf("the wait ended %s after the release command, want %s", time.Since(start), limit)
		}
	})
}
