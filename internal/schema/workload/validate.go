package workload

import (
	"path"
	"regexp"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Limits on a template.
const (
	ConcurrencyLimit = 100_000
	maxEnvBytes      = 1 << 20   // all names and values together
	maxArgBytes      = 120 << 10 // per argument or variable; Linux allows 128 KiB
	MaxDuration      = 24 * time.Hour
	minReadyTimeout  = time.Second
)

var (
	envName  = regexp.MustCompile(`^[A-Za-z_][\w.-]*$`)
	userName = regexp.MustCompile(`^[\w.][\w.-]{0,31}$`)
)

func (t Template) checkCommand() error {
	if err := t.checkContainer(); err != nil || t.IsContainer() {
		return err
	}
	hint := "put the program and its arguments after --, e.g. fairlead deploy hello -- python3 -m http.server '$(PORT)'"
	if !t.HasPort() {
		hint = "put the program and its arguments after --, e.g. " + t.Kind.Command("deploy") + " NAME -- ./worker"
	}
	if len(t.Command) == 0 || t.Command[0] == "" {
		return naming.Invalidf(hint, "no command specified")
	}
	if err := checkArguments(t.Command); err != nil {
		return err
	}
	if t.Artifact != "" {
		return CheckDigest(t.Artifact)
	}
	if c := t.Command[0]; strings.Contains(c, "/") && !path.IsAbs(c) && t.Source == "" {
		return naming.Invalidf("use `fairlead deploy`, which uploads the file, or an absolute path that exists on the hosts",
			"command %q is a relative path, and no artifact was uploaded for it", c)
	}
	return nil
}

func checkArguments(args []string) error {
	for _, w := range args {
		if strings.ContainsRune(w, 0) {
			return naming.Invalidf("", "the command contains a NUL byte")
		}
		if len(w) > maxArgBytes {
			return naming.Invalidf("", "command argument is too long: %d bytes (the limit is %d)", len(w), maxArgBytes)
		}
	}
	return nil
}

// CheckDigest returns an error unless s is "sha256:" followed by 64 lowercase hex digits.
func CheckDigest(s string) error {
	hex, ok := strings.CutPrefix(s, "sha256:")
	if ok && len(hex) == 64 && strings.Trim(hex, "0123456789abcdef") == "" {
		return nil
	}
	return naming.Invalidf(`use "sha256:" followed by 64 lowercase hex digits`, "invalid artifact digest %q", s)
}

func (t Template) checkEnv() error {
	total := 0
	for k, v := range t.Env {
		ownPort := k == "PORT" && t.OnlyTunnel() // the host sets none
		if err := CheckEnvName(k); err != nil && !ownPort {
			return err
		}
		if strings.ContainsRune(v, 0) {
			return naming.Invalidf("", "the value of environment variable %s contains a NUL byte", k)
		}
		if len(k)+len(v) > maxArgBytes {
			return naming.Invalidf("pass large values in a file", "environment variable %s is too large: %d bytes (the limit is %d)", k, len(v), maxArgBytes)
		}
		total += len(k) + len(v) + 2
	}
	if total > maxEnvBytes {
		return naming.Invalidf("", "the environment is too large: %d bytes (the limit is %d)", total, maxEnvBytes)
	}
	return nil
}

// CheckEnvName returns an error if an environment variable name is invalid or reserved.
func CheckEnvName(name string) error {
	const hint = "use letters, digits, '_', '.' and '-', and start with a letter or '_'"
	if name == "" {
		return naming.Invalidf(hint, "environment variable name is empty")
	}
	if !envName.MatchString(name) {
		return naming.Invalidf(hint, "invalid environment variable name %q", name)
	}
	if name == "PORT" || strings.HasPrefix(name, "FAIRLEAD_") {
		return naming.Invalidf("use another name; to get the listen port, read $PORT or use $(PORT) in arguments", "environment variable %s is reserved", name)
	}
	return nil
}

func (t Template) checkPathsAndUser() error {
	if t.Dir != "" && (!path.IsAbs(t.Dir) && t.Source == "" || strings.ContainsRune(t.Dir, 0)) {
		return naming.Invalidf("use a path that starts with a slash", "working directory %q is not an absolute path", t.Dir)
	}
	user, group, hasGroup := strings.Cut(t.User, ":") // only a container's user may have a group
	if t.User != "" && (!userName.MatchString(user) || hasGroup && !(t.IsContainer() && userName.MatchString(group))) {
		return naming.Invalidf("use a user name or numeric ID", "invalid user %q", t.User)
	}
	return nil
}

func (t Template) CheckConcurrencyAndTimeouts() error {
	if t.Concurrency < 0 || t.Concurrency > ConcurrencyLimit {
		return naming.Invalidf("", "invalid concurrency %d: must be between 1 and %d, or 0 for the default", t.Concurrency, ConcurrencyLimit)
	}
	for _, d := range []struct {
		name  string
		value time.Duration
	}{{"request timeout", t.RequestTimeout}, {"drain time", t.Drain}, {"grace period", t.GracePeriod}, {"ready timeout", t.ReadyTimeout}} {
		if d.value < 0 || d.value > MaxDuration {
			return naming.Invalidf("", "invalid %s %s: must be positive and at most %s, or 0 for the default", d.name, d.value, MaxDuration)
		}
	}
	if t.ReadyTimeout > 0 && t.ReadyTimeout < minReadyTimeout {
		return naming.Invalidf("", "ready timeout %s is too short: the minimum is %s", t.ReadyTimeout, minReadyTimeout)
	}
	return t.Probes.validate()
}

// checkHandoverAndGroup validates the rollout strategy (t.Handover) and the request group name.
func (t Template) checkHandoverAndGroup() error {
	if t.Handover != "" && t.Handover != HandoverExclusive {
		return naming.Invalidf("omit the handover mode, or use "+HandoverExclusive+" if two revisions must never run at the same time",
			"unknown handover mode %q", t.Handover)
	}
	if t.Group != "" && !naming.IsDNSLabel(t.Group) {
		return naming.Invalidf("use lower-case letters, digits and single dashes, e.g. workers", "request group %q is not a DNS label", t.Group)
	}
	return nil
}
