package project

import (
	"path/filepath"
	"regexp"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Procfile has the shell commands of a project's processes.
type Procfile struct {
	Web, Release string
	Workers      []Worker
}

// Worker is a process of a Procfile that serves no requests.
type Worker struct{ Name, Command string }

const maxWorkers = 50

var procfileLine = regexp.MustCompile(`^([A-Za-z0-9][\w-]*)\s*:\s*(\S.*)$`)

// ReadProcfile reads the Procfile in dir. It returns the zero value if there is none.
func ReadProcfile(dir string) (p Procfile, _ error) {
	d := &directory{path: dir}
	seen := map[string]bool{}
	for i, line := range strings.Split(d.read("Procfile"), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		invalid := func(hint, problem string) error {
			return errcode.New(errcode.Invalid, hint, "%s:%d: %s", filepath.Join(dir, "Procfile"), i+1, problem)
		}
		m := procfileLine.FindStringSubmatch(line)
		if m == nil {
			return Procfile{}, invalid("write one process on each line, such as `web: node server.js`", "expected NAME: COMMAND")
		}
		name := strings.ToLower(strings.ReplaceAll(m[1], "_", "-"))
		switch {
		case seen[name]:
			return Procfile{}, invalid("keep one of them", "there are two processes named "+name)
		case name == "web":
			p.Web = m[2]
		case name == "release":
			p.Release = m[2]
		case len(p.Workers) == maxWorkers:
			return Procfile{}, invalid("use a manifest", "there are more than 50 workers")
		default:
			p.Workers = append(p.Workers, Worker{name, m[2]})
		}
		seen[name] = true
	}
	return p, d.err
}

// isSimpleCommand matches a line that runs one program, perhaps with variables in its arguments.
var isSimpleCommand = regexp.MustCompile("^[^=\\s;&|()`]+(\\s[^;&|()`]*)?$")

// ShellCommand returns the arguments that run line in a shell. If it can, the program replaces the shell, and so gets its signals.
func ShellCommand(line string) []string {
	if isSimpleCommand.MatchString(line) && !strings.HasPrefix(line, "exec ") {
		line = "exec " + line
	}
	return []string{"sh", "-c", line}
}
