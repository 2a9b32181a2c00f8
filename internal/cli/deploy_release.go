package cli

import (
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type releaseFlags struct {
	Release        *string        `placeholder:"COMMAND" help:"Command to run once with each new revision before it gets instances, such as a migration. If it fails, so does the deploy. With an image, the arguments of its entrypoint. It runs with sh -c if it has shell syntax other than quotes. An empty value removes it."`
	ReleaseTimeout *time.Duration `placeholder:"DURATION" help:"Maximum time for the release command. Default: 1h."`

	SmokeTest        *string        `placeholder:"COMMAND" help:"Command to run in a ready instance of each new revision before it gets traffic. If it fails, so does the deploy. It runs with sh -c if it has shell syntax other than quotes. An empty value removes it."`
	SmokeTestTimeout *time.Duration `placeholder:"DURATION" help:"Maximum time for the smoke test. Default: 5m."`
}

func (f releaseFlags) apply(t *workload.Template) {
	if f.Release != nil {
		if t.ReleaseCommand = splitCommand(*f.Release); len(t.ReleaseCommand) == 0 {
			t.ReleaseTimeout = 0
		}
	}
	setIfGiven(&t.ReleaseTimeout, f.ReleaseTimeout)
	if f.SmokeTest != nil {
		if t.SmokeTest = splitCommand(*f.SmokeTest); len(t.SmokeTest) == 0 {
			t.SmokeTestTimeout = 0
		}
	}
	setIfGiven(&t.SmokeTestTimeout, f.SmokeTestTimeout)
}

// splitCommand splits line into words as a shell would. If line needs a shell for more than that, it returns the
// command that runs one. Many images have none.
func splitCommand(line string) (words []string) {
	shell := []string{"sh", "-c", line}
	var word strings.Builder
	var quote rune
	inWord := false
	for _, c := range strings.TrimSpace(line) + " " {
		switch {
		case quote != 0 && c == quote:
			quote = 0
		case quote != '\'' && strings.ContainsRune("$`\\", c):
			return shell
		case quote != 0:
			word.WriteRune(c)
		case c == '\'' || c == '"':
			quote, inWord = c, true
		case strings.ContainsRune("|&;<>()*?[#~!{\n", c), c == '=' && len(words) == 0:
			return shell
		case c != ' ' && c != '\t':
			word.WriteRune(c)
			inWord = true
		case inWord:
			words, inWord = append(words, word.String()), false
			word.Reset()
		}
	}
	if quote != 0 {
		return shell // which reports the unmatched quote
	}
	return words
}
