package workload

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	// DefaultSmokeTestTimeout is the default time limit of a smoke test.
	DefaultSmokeTestTimeout = 5 * time.Minute
	maxSmokeTestTimeout     = time.Hour
)

// SmokeTestResult is the result of a smoke test that ran to its end.
type SmokeTestResult struct {
	ExitCode  int
	LastLines []string // without the workload's secrets
}

// EffectiveSmokeTestTimeout returns SmokeTestTimeout or its default.
func (t Template) EffectiveSmokeTestTimeout() time.Duration {
	return cmp.Or(t.SmokeTestTimeout, DefaultSmokeTestTimeout)
}

func (t Template) checkSmokeTest() error {
	switch {
	case len(t.SmokeTest) == 0 && t.SmokeTestTimeout != 0:
		return naming.Invalidf("set a smoke test, or remove the timeout", "a smoke test timeout needs a smoke test")
	case len(t.SmokeTest) == 0:
		return nil
	case t.Kind == JobWorkload:
		return naming.Invalidf("remove it, or give it to a service or pool", "a job cannot have a smoke test")
	case t.SmokeTest[0] == "":
		return naming.Invalidf("start it with the name of a program", "the smoke test is empty")
	case t.SmokeTestTimeout < 0 || t.SmokeTestTimeout > maxSmokeTestTimeout:
		return naming.Invalidf("use a positive duration of at most 1h", "invalid smoke test timeout %s", t.SmokeTestTimeout)
	}
	if err := checkArguments(t.SmokeTest); err != nil {
		return fmt.Errorf("invalid smoke test: %w", err)
	}
	return nil
}
