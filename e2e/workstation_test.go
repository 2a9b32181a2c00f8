//go:build slow || cloud

package e2e

import (
	"os/exec"
	"strings"
)

// workstation runs the CLI as on a user's machine, which has no data directory.
type workstation struct {
	*fixture
	vars []string
}

func newWorkstation(w *fixture, vars ...string) workstation {
	return workstation{w, append([]string{"FAIRLEAD_DATA=", "FAIRLEAD_CONFIG=" + w.t.TempDir() + "/config.json", "BROWSER=true"}, vars...)}
}

func (s workstation) start(stdin string, args ...string) *process {
	s.t.Helper()
	cmd := exec.Command(fairlead, args...)
	cmd.Env, cmd.Stdin = s.vars, strings.NewReader(stdin)
	return s.startCommand(cmd)
}

// expect runs a command, and checks its exit code and that its output contains text.
func (s workstation) expect(code int, text string, args ...string) {
	s.t.Helper()
	expectExit(s.start("", args...), code, text)
}

func expectExit(p *process, code int, text string) {
	p.t.Helper()
	p.wait() // the exit code is checked below
	if got := p.cmd.ProcessState.ExitCode(); got != code || !strings.Contains(p.out.String(), text) {
		p.t.Fatalf("%s: exit code %d, want %d and %q:\n%s", p.name, got, code, text, p.out)
	}
}
