package agent

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// ReadTokens reads a file of "WORKLOAD TOKEN" lines and returns the workloads keyed by token.
func ReadTokens(path string) (map[string]string, error) {
	if path == "" {
		return nil, nil
	}
	invalid := func(format string, args ...any) error {
		return errcode.New(errcode.Invalid, "the file must have mode 0600 and one WORKLOAD TOKEN pair per line",
			"cannot use the tokens in "+path+": "+format, args...)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, invalid("%w", err)
	}
	// Kubernetes makes root the owner of a mounted Secret, so it has to be readable by others.
	if fsutil.OpenToOthers(info.Mode()) && !fsutil.OnReadOnlyMount(path) {
		return nil, invalid("the file is accessible to other users (mode %04o)", info.Mode().Perm())
	}
	text, err := userfile.ReadText(path)
	if err != nil {
		return nil, invalid("%w", err)
	}
	tokens := map[string]string{}
	for i, line := range strings.Split(text, "\n") {
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		if len(fields) != 2 || CheckWorkloadName(fields[0]) != nil || len(fields[1]) < 16 || tokens[fields[1]] != "" {
			return nil, invalid("line %d: expected a workload name and a unique token of at least 16 characters", i+1)
		}
		tokens[fields[1]] = fields[0]
	}
	return tokens, nil
}

// CheckWorkloadName returns an error if name is invalid or reserved.
func CheckWorkloadName(name string) error {
	if err := identity.CheckName(name); err != nil {
		return errcode.New(errcode.Invalid, "", "invalid workload: %w", err)
	}
	if name == AnonymousWorkload || name == DNSWorkload {
		return errcode.New(errcode.Invalid, "choose another name", "the workload name %q is reserved", name)
	}
	return nil
}

// findToken returns the workload that has the given token.
func findToken(tokens map[string]string, token string) (workload string, found bool) {
	presented := sha256.Sum256([]byte(token))
	for t, w := range tokens { // compare every token to avoid a timing leak
		sum := sha256.Sum256([]byte(t))
		if subtle.ConstantTimeCompare(sum[:], presented[:]) == 1 {
			workload, found = w, true
		}
	}
	return workload, found
}

// EnsureToken returns a workload's token from the file at path, and adds one if there is none. The file
// must exist, so that a token is not written where no agent reads it.
func EnsureToken(path, workload string) (_ string, err error) {
	if err := CheckWorkloadName(workload); err != nil {
		return "", err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := fsutil.Lock(f); err != nil {
		return "", err
	}
	tokens, err := ReadTokens(path)
	if err != nil {
		return "", err
	}
	for token, name := range tokens {
		if name == workload {
			return token, nil
		}
	}
	token := rand.Text()
	// The leading newline ends a line that an editor left unterminated.
	if _, err := fmt.Fprintf(f, "\n%s %s\n", workload, token); err != nil {
		return "", err
	}
	return token, f.Sync()
}
