// Package ssh runs commands as root on a server, with the user's own ssh program and its configuration.
package ssh

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Scheme begins the URL of an API that is reached through SSH.
const Scheme = "ssh://"

// Destination is an account on a server. Host may be an alias in the user's SSH configuration.
type Destination struct{ User, Host, Port string }

// No part may begin with a dash, which ssh would take for an option.
var destinationSyntax = regexp.MustCompile(`^(?:(\w[\w.-]*)@)?(?:(\w[\w.-]*)|\[([0-9a-fA-F:]+)\])(?::([1-9][0-9]{0,4}))?$`)

// ParseDestination reads [ssh://][USER@]HOST[:PORT].
func ParseDestination(text string) (Destination, error) {
	m := destinationSyntax.FindStringSubmatch(strings.TrimPrefix(text, Scheme))
	if m == nil {
		return Destination{}, errcode.New(errcode.Invalid, "use USER@HOST, USER@HOST:PORT, or a name from your SSH configuration",
			"invalid SSH destination %q", text)
	}
	return Destination{User: m[1], Host: cmp.Or(m[2], m[3]), Port: m[4]}, nil
}

// String returns the form that [ParseDestination] reads, without the scheme.
func (d Destination) String() string {
	text := d.Host
	if strings.Contains(text, ":") {
		text = "[" + text + "]"
	}
	if d.User != "" {
		text = d.User + "@" + text
	}
	if d.Port != "" {
		text += ":" + d.Port
	}
	return text
}

// asRoot runs its arguments as root. The login shell may not be a POSIX one, so it is one line for sh.
const asRoot = `if [ "$(id -u)" = 0 ]; then exec "$@"; fi; exec sudo -n -- "$@"`

// command returns the ssh process that runs words as root. ssh asks for passwords on the terminal, not on its streams.
func (d Destination) command(ctx context.Context, words ...string) *exec.Cmd {
	args := []string{"-T", "-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=15", "-o", "ClearAllForwardings=yes"}
	if d.User != "" {
		args = append(args, "-l", d.User)
	}
	if d.Port != "" {
		args = append(args, "-p", d.Port)
	}
	remote := workload.ShellQuote(append([]string{"sh", "-c", asRoot, "sh"}, words...))
	cmd := exec.CommandContext(ctx, "ssh", append(args, "--", d.Host, remote)...)
	cmd.WaitDelay = time.Second // a shared connection's master keeps the streams open
	return cmd
}

// Run runs words as root, and returns what they print. Their standard error goes to progress, unless that is nil.
func (d Destination) Run(ctx context.Context, input io.Reader, progress io.Writer, words ...string) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd := d.command(ctx, words...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, &stdout, &stderr
	if progress != nil {
		cmd.Stderr = io.MultiWriter(progress, &stderr)
	}
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return "", cmp.Or(ctx.Err(), d.explain(err, stderr.String()))
	}
	return stdout.String(), nil
}

// exitOfSSH is the exit code by which ssh reports a failure of its own.
const exitOfSSH = 255

// explain returns the error for an ssh process that has failed after printing stderr.
func (d Destination) explain(err error, stderr string) error {
	stderr = strings.TrimSpace(stderr)
	lastLine := stderr[strings.LastIndex(stderr, "\n")+1:]
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return errcode.New(errcode.Invalid, "install OpenSSH's client", "cannot reach %s: %w", d, err)
	case exited && exit.ExitCode() == exitOfSSH:
		return errcode.New(errcode.Unavailable, "check that you can log in with ssh", "cannot reach %s: %s", d, lastLine)
	case strings.Contains(lastLine, "sudo:"):
		return errcode.New(errcode.Forbidden, "log in as root, or as a user who may use sudo without a password",
			"cannot become root on %s: %s", d, lastLine)
	case lastLine != "":
		err = errors.New(lastLine)
	}
	return &CommandError{d, err}
}

// CommandError is the failure of a command that has run on the server.
type CommandError struct {
	Destination Destination
	Cause       error
}

func (e *CommandError) Error() string { return "on " + e.Destination.Host + ": " + e.Cause.Error() }
