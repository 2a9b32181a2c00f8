package cli

import (
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestInterrupt_EndsACommandThatIgnoresIt(t *testing.T) {
	for allowed, want := range map[time.Duration]time.Duration{0: usualGrace, undoGrace: undoGrace, unlimitedGrace: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			ctx, interrupt := context.WithCancel(t.Context())
			inv, start := &invocation{ctx: ctx, grace: new(atomic.Int64)}, time.Now()
			code := inv.runInterruptibly(func() int {
				interrupt()
				inv.allowGrace(allowed)
				time.Sleep(time.Hour - time.Second)
				return ExitOK
			})
			if took := time.Since(start); took.Round(usualGrace) != want || (code == ExitOK) != (allowed == unlimitedGrace) {
				t.Errorf("with a grace of %s: exit code %d after %s", allowed, code, took)
			}
			time.Sleep(time.Hour)
		})
	}
}

func TestInterrupt_EndsTheWaitForInputAndOutput(t *testing.T) {
	for line, want := range map[string]time.Duration{"apply -f -": 0, "diff -f -": 0, "get schema": usualGrace} {
		synctest.Test(t, func(t *testing.T) {
			stdin, _ := io.Pipe()
			unread, stdout := io.Pipe()
			defer stdin.Close()
			defer unread.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			start := time.Now()
			code := Run(ctx, Env{Args: strings.Fields(line), Stdin: stdin, Stdout: stdout, Stderr: io.Discard, Getenv: func(string) string { return "" }})
			if took := time.Since(start) - time.Minute; took != want || code != ExitFailed {
				t.Errorf("%s: exit code %d, %s after the interrupt", line, code, took)
			}
		})
	}
}
