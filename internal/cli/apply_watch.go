package cli

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	watchInterval      = time.Second
	watchRetryInterval = 3 * time.Second
)

// watch applies the files whenever they change, until the command is interrupted.
func (cmd *applyCmd) watch(c *invocation) error {
	if slices.Contains(cmd.Files, "-") || cmd.DryRun || cmd.Force || cmd.Verify {
		return errcode.New(errcode.Invalid, "", "--watch cannot be combined with standard input, --dry-run, --force or --verify")
	}
	read := func() ([]byte, error) {
		_, texts, err := cmd.read(c)
		return bytes.Join(texts, []byte{0}), err
	}
	if _, err := read(); err != nil {
		return err
	}
	once := *cmd
	once.Watch, once.watching = false, true
	applyOnChange(c.ctx, read, func() error { return once.Run(c) }, func(err error) { reportError(c.env, err) })
	return nil
}

// applyOnChange calls apply until it has succeeded for the current result of read, and again after
// each change, until ctx is done. It polls, because Kubernetes updates a mounted file by replacing a
// link to its directory. A repeated error is reported once.
func applyOnChange(ctx context.Context, read func() ([]byte, error), apply func() error, report func(error)) {
	var applied []byte
	var current bool
	var reported string
	for delay := time.Duration(0); retry.Sleep(ctx, delay); {
		text, err := read()
		if err == nil && (!current || !bytes.Equal(text, applied)) {
			err = apply()
			applied, current = text, err == nil
		}
		if err == nil {
			delay, reported = watchInterval, ""
			continue
		}
		if ctx.Err() == nil && err.Error() != reported {
			report(err)
		}
		delay, reported = watchRetryInterval, err.Error()
	}
}
