package e2e

import (
	"strings"
	"testing"
)

func TestBadHost_WorkIsRetriedElsewhere(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--zones", "a,b", "--min-ready", "200ms")
	const works = `test $FAIRLEAD_ZONE = b`
	w.jobRun(0, "deploy", "one", "--max-retries", "1", "--wait", "--", "sh", "-c", works)
	w.jobRun(0, "deploy", "many", "--tasks", "20", "--max-retries", "1", "--wait", "--", "sh", "-c", works)
	w.must("deploy", "workers", "--pool", "--instances", "2",
		"--startup-probe", "exec.command=test -e ready", "--", "sh", "-c", works+" && touch ready && exec sleep 1000")
	w.must("deploy", "web", "--instances", "2", "--", "sh", "-c", works+" && exec "+testapp)
	for _, command := range [][]string{{"alerts"}, {"get", "hosts"}, {"explain", "web"}, {"explain", "many"}} {
		eventually(t, command[0]+" names the host", func() bool {
			return strings.Contains(w.run(append(command, "-o", "json")...).stdout, "HostUnhealthy")
		})
	}
}
