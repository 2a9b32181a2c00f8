// Package restic stores streams in a repository by running the program restic, 0.14 or later, which deduplicates,
// compresses and encrypts them. Each stream is a snapshot with one file.
package restic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Reasons of the errors that this package returns.
const (
	ReasonNotInstalled  = "ResticNotInstalled"
	ReasonUnreachable   = "BackupLocationUnreachable"
	ReasonNoRepository  = "NoRepository"
	ReasonNotRepository = "NotARepository"
	ReasonWrongKey      = "WrongBackupKey"
	ReasonDamaged       = "RepositoryDamaged"
)

const (
	// exitTimeout is how long an interrupted restic may take to remove its lock.
	exitTimeout = 5 * time.Second
	// openTimeout ends restic's retries, which take 15 minutes, if it cannot read a repository at all.
	openTimeout = 3 * time.Minute
	// maxMessageBytes limits what is kept of its messages.
	maxMessageBytes = 600
)

// Repository is a restic repository. It is safe for concurrent use.
type Repository struct {
	Location Location
	// IsNew is set if [Open] has created it.
	IsNew bool

	backend    backend
	program    string
	passphrase string
}

// Snapshot is a stored stream.
type Snapshot struct {
	ID   string
	Tags []string
}

// Open finds the repository at a location. With create, it makes one if the location is empty.
func Open(ctx context.Context, at Location, passphrase string, create bool) (*Repository, error) {
	program, err := exec.LookPath("restic")
	if err != nil {
		return nil, errcode.New(errcode.NeedsOperator, "install it, for example with `apt install restic`",
			"backups in a directory or in S3 need the program restic").WithReason(ReasonNotInstalled)
	}
	b, err := at.inspect(ctx)
	if err != nil {
		return nil, err
	}
	// restic also trims a passphrase that it reads from a file.
	r := &Repository{Location: at, backend: b, program: program, passphrase: strings.TrimSpace(passphrase)}
	switch {
	case b.hasRepository():
		return r, nil
	case len(b.names) > 0:
		return nil, errcode.New(errcode.Invalid, "name a repository, or a location that is empty",
			"%s is not a repository: it has no file named config, but has %.100q", at, b.names[0]).WithReason(ReasonNotRepository)
	case !create:
		return nil, errcode.New(errcode.Invalid, "check the location, and that its disk is mounted", "%s has no repository", at).
			WithReason(ReasonNoRepository)
	}
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	r.IsNew = true
	return r, r.run(ctx, "create", nil, "init")
}

// Snapshots lists the repository. It fails if the passphrase is wrong.
func (r *Repository) Snapshots(ctx context.Context) (all []Snapshot, _ error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	var out bytes.Buffer
	if err := r.run(ctx, "read", &out, "snapshots", "--no-lock", "--json"); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out.Bytes(), &all); err != nil {
		return nil, fmt.Errorf("cannot read restic's list of snapshots: %w", err)
	}
	return all, nil
}

// RemoveStaleLocks removes the locks of processes that were killed.
func (r *Repository) RemoveStaleLocks(ctx context.Context) error {
	return r.run(ctx, "unlock", nil, "unlock")
}

// Read passes the stream in a snapshot to consume, and skips what that leaves unread. The stream ends with an error,
// and not with io.EOF, unless it is complete.
func (r *Repository) Read(ctx context.Context, snapshot, name string, consume func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	content, out := io.Pipe()
	failure := make(chan error, 1)
	go func() {
		err := r.run(ctx, "read", out, "dump", "--no-lock", "--", snapshot, "/"+name)
		failure <- err
		out.CloseWithError(err)
	}()
	err := consume(content)
	if err == nil {
		_, err = io.Copy(io.Discard, content)
	}
	select {
	case cause := <-failure: // it explains the consumer's error
		return cmp.Or(cause, err)
	default:
		cancel()
		content.Close()
		<-failure
		return err
	}
}

// Check verifies that the data of every snapshot is present, without reading it all.
func (r *Repository) Check(ctx context.Context) error {
	err := r.run(ctx, "verify", nil, "check", "--no-lock")
	if err != nil && ctx.Err() == nil {
		return errcode.New(errcode.NeedsOperator, "if the location is reachable, back up to a new one, and examine this one with `restic check`",
			"%w", err).WithReason(ReasonDamaged)
	}
	return err
}

// Delete removes snapshots, and the data that only they use.
func (r *Repository) Delete(ctx context.Context, snapshots []string) error {
	return r.run(ctx, "prune", nil, append([]string{"forget", "--prune", "--"}, snapshots...)...)
}

func (r *Repository) run(ctx context.Context, action string, stdout io.Writer, args ...string) error {
	cmd, messages := r.command(ctx, args...)
	cmd.Stdout = stdout
	return r.explain(ctx, action, cmd.Run(), messages)
}

func (r *Repository) command(ctx context.Context, args ...string) (*exec.Cmd, *tail) {
	cmd := exec.CommandContext(ctx, r.program, slices.Concat(r.backend.args, []string{"--no-cache", "--quiet"}, args)...)
	inherited := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "RESTIC_") })
	cmd.Env = slices.Concat(inherited, r.backend.env, []string{"RESTIC_PASSWORD=" + r.passphrase})
	messages := new(tail)
	cmd.Stderr = messages
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = exitTimeout
	return cmd, messages
}

// explain returns the error for a command's result. Before 0.17, restic has one exit code for all failures, so its
// messages must tell them apart.
func (r *Repository) explain(ctx context.Context, action string, result error, messages *tail) error {
	if result == nil {
		return nil
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	text := cmp.Or(messages.String(), result.Error())
	switch {
	case strings.Contains(text, "wrong password"):
		return errcode.New(errcode.Invalid, "use the passphrase with which the repository was created",
			"cannot decrypt %s with this passphrase", r.Location).WithReason(ReasonWrongKey)
	case strings.Contains(text, "no space left on device"), strings.Contains(text, "quota exceeded"):
		return errcode.New(errcode.Exhausted, "free space there and in the temporary directory, or keep fewer backups",
			"cannot %s %s: a disk is full: %s", action, r.Location, text)
	}
	return errcode.New(errcode.NeedsOperator, "", "cannot %s %s: restic: %s", action, r.Location, text)
}

// tail keeps the end of restic's messages, without its stack traces.
type tail struct{ text []byte }

func (t *tail) Write(p []byte) (int, error) {
	const maxBytes = 64 << 10
	t.text = append(t.text, p...)
	t.text = t.text[max(0, len(t.text)-maxBytes):]
	return len(p), nil
}

func (t *tail) String() string {
	var lines []string
	for line := range strings.Lines(string(t.text)) {
		var structured struct{ Message string }
		if json.Unmarshal([]byte(line), &structured) == nil {
			line = structured.Message
		}
		if words := strings.Fields(line); len(words) > 1 && !strings.HasPrefix(line, "\t") {
			lines = append(lines, strings.Join(words, " "))
		}
	}
	// Only the last of its retries tells something new.
	isRetry := func(line string) bool { return strings.Contains(line, "retrying after") }
	for i := len(lines) - 2; i >= 0; i-- {
		if isRetry(lines[i]) && isRetry(lines[i+1]) {
			lines = slices.Delete(lines, i, i+1)
		}
	}
	text := strings.Join(lines, "; ")
	return strings.ToValidUTF8(text[max(0, len(text)-maxMessageBytes):], "")
}
