package agent

import (
	"bufio"
	"os"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

// ReadTokens reads lines of WORKLOAD TOKEN.
func ReadTokens(path string) (map[string]string, error) {
	if path == "" {
		return nil, nil
	}
	wrong := func(format string, args ...any) error {
		return errcode.New(errcode.Invalid, "write lines of WORKLOAD TOKEN into it, and chmod 600", "cannot use the tokens in "+path+": "+format, args...)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, wrong("%w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, wrong("others may read it (mode %04o)", info.Mode().Perm())
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, wrong("%w", err)
	}
	defer f.Close()
	tokens := map[string]string{} // :: token → workload
	lines := bufio.NewScanner(f)
	for n := 1; lines.Scan(); n++ {
		words := strings.Fields(lines.Text())
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if len(words) != 2 || identity.CheckName(words[0]) != nil || len(words[1]) < 16 || tokens[words[1]] != "" {
			return nil, wrong("line %d is not a workload and a token of its own, of 16 characters or more", n)
		}
		tokens[words[1]] = words[0]
	}
	if err := lines.Err(); err != nil {
		return nil, wrong("%w", err)
	}
	return tokens, nil
}
