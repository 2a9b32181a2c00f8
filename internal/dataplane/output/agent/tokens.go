package agent

import (
	"bufio"
	"os"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

// ReadTokens reads a file of "WORKLOAD TOKEN" lines and returns the workloads keyed by token.
func ReadTokens(path string) (map[string]string, error) {
	if path == "" {
		return nil, nil
	}
	invalid := func(format string, args ...any) error {
		return errcode.New(errcode.Invalid, "the file must have mode 0600 and one WORKLOAD TOKEN pair per line", "cannot use the tokens in "+path+": "+format, args...)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, invalid("%w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, invalid("the file is accessible to other users (mode %04o)", info.Mode().Perm())
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, invalid("%w", err)
	}
	defer f.Close()
	tokens := map[string]string{}
	lines := bufio.NewScanner(f)
	for n := 1; lines.Scan(); n++ {
		fields := strings.Fields(lines.Text())
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		if len(fields) != 2 || identity.CheckName(fields[0]) != nil || len(fields[1]) < 16 || tokens[fields[1]] != "" {
			return nil, invalid("line %d: expected a workload name and a unique token of at least 16 characters", n)
		}
		tokens[fields[1]] = fields[0]
	}
	if err := lines.Err(); err != nil {
		return nil, invalid("%w", err)
	}
	return tokens, nil
}
