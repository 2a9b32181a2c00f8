package cli

import (
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func TestHelp_FitsOnOneScreen(t *testing.T) {
	var out strings.Builder
	code := Run(t.Context(), Env{Args: []string{"--help"}, Stdout: &out, Stderr: &out})
	if n := strings.Count(out.String(), "\n"); code != 0 || n > 70 {
		t.Errorf("exit code %d and %d lines, want 0 and at most 70:\n%s", code, n, &out)
	}
}

func TestHelp_EveryCommandHasValidExamples(t *testing.T) {
	parser := kong.Must(&commands{}, kong.Name("fairlead"))
	for _, n := range parser.Model.Leaves(true) {
		var out strings.Builder
		args := append(strings.Fields(n.Path()), "--help")
		Run(t.Context(), Env{Args: args, Stdout: &out, Stderr: &out})
		if !strings.Contains(out.String(), "Examples:\n    "+n.FullPath()) {
			t.Errorf("help of %q has no example", n.FullPath())
		}
	}
	for line := range strings.Lines(allExamples) {
		command, _, _ := strings.Cut(line, "#")
		command, _, _ = strings.Cut(command, " > ")
		args := strings.Fields(command)[1:]
		if _, err := kong.Must(&commands{}, onlyNamedCommand(args)).Parse(args); err != nil {
			t.Errorf("example %q: %v", line, err)
		}
	}
}
