package workload

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// DefaultReleaseTimeout is the default time limit of a release command.
const DefaultReleaseTimeout = time.Hour

// EffectiveReleaseTimeout returns ReleaseTimeout or its default.
func (t Template) EffectiveReleaseTimeout() time.Duration {
	return cmp.Or(max(t.ReleaseTimeout, 0), DefaultReleaseTimeout)
}

func (t Template) checkRelease() error {
	switch {
	case len(t.ReleaseCommand) == 0 && t.ReleaseTimeout != 0:
		return naming.Invalidf("set a release command, or remove the timeout", "a release timeout needs a release command")
	case len(t.ReleaseCommand) == 0:
		return nil
	case t.Kind == JobWorkload:
		return naming.Invalidf("remove it, or give it to a service or pool", "a job cannot have a release command")
	case t.ReleaseCommand[0] == "":
		return naming.Invalidf("start it with the name of a program", "the release command is empty")
	case t.ReleaseTimeout < 0 || t.ReleaseTimeout > MaxDuration:
		return naming.Invalidf("", "invalid release timeout %s: must be positive and at most %s, or 0 for the default", t.ReleaseTimeout, MaxDuration)
	}
	if err := checkArguments(t.ReleaseCommand); err != nil {
		return fmt.Errorf("invalid release command: %w", err)
	}
	return nil
}

// checkReleaseProgram returns an error if hosts could not find the release command's program. It needs the
// digests of t's uploads.
func (t Template) checkReleaseProgram() error {
	if len(t.ReleaseCommand) == 0 || t.IsContainer() || len(t.Command) == 0 {
		return nil
	}
	if oneOff := t.OneOff(t.ReleaseCommand); cmp.Or(oneOff.checkCommand(), oneOff.checkSource()) != nil {
		return naming.Invalidf("name the uploaded executable, a file in the source directory, or a program on the hosts",
			"release command %q is a relative path to a file that is not uploaded", t.ReleaseCommand[0])
	}
	return nil
}
