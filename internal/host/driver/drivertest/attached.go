package drivertest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
)

// output is a buffer that is safe for concurrent use.
type output struct {
	mu   sync.Mutex
	data bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.data.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.data.String()
}

// attachedCase is a script that prints "ready" to standard error before it needs its input.
type attachedCase struct {
	name, script string
	terminal     bool
	input        []driver.Input
	disconnect   bool
	wantCode     int
	wantOut      string // the end of standard output
}

// testAttached runs commands with streams: as the main process of new instances, or else in an adopted one.
func testAttached(f *fixture, asMain bool) {
	data := make([]byte, 3<<20)
	_, _ = rand.Read(data) // never fails
	const ready = "echo ready >/dev/stderr; "
	if f.spec.Env["WORD"] = "hello"; !asMain {
		f.run(idle)
		f.detach()
		f.adopt()
		_, err := f.Exec(f.t.Context(), driver.Command{Args: []string{"no-such-command"}, Streams: &driver.Streams{
			Started: func() {}, Out: io.Discard, Err: io.Discard,
		}})
		if !errors.Is(err, errcode.Invalid) {
			f.t.Errorf("Exec of a missing command = %v, want Invalid", err)
		}
	}
	for _, c := range []attachedCase{
		{name: "exits at once", script: ready + "echo $WORD; exit 3", wantCode: 3, wantOut: "hello\n"},
		{name: "binary data", script: ready + "cat", input: []driver.Input{{Data: data, End: true}}, wantOut: string(data)},
		{name: "signal", script: `trap "exit 5" TERM; ` + ready + "sleep 700 & wait", input: []driver.Input{{Signal: syscall.SIGTERM}}, wantCode: 5},
		{
			name: "terminal", script: "set -- `stty size`; " + ready + "read line </dev/tty; echo $line $* `stty size`", terminal: true,
			input: []driver.Input{{Resize: &driver.TerminalSize{Columns: 100, Rows: 30}}, {Data: []byte("typed\r")}}, wantOut: "typed 24 80 30 100\r\n",
		},
		{name: "Ctrl-C", script: "exec cat", terminal: true, input: []driver.Input{{Data: []byte{3}}}, wantCode: 130},
		{name: "disconnect", script: `set -m; trap "" HUP; sleep 700 & ` + ready + "sleep 700", terminal: true, disconnect: true},
	} {
		if f.cfg.Remote && !asMain && c.name == "signal" {
			continue
		} else if f.cfg.Remote && c.terminal { // the size is a message, which the command can overtake
			c.script = strings.NewReplacer("set --", awaitSize("24 80")+"set --", "echo $line", awaitSize("30 100")+"echo $line").Replace(c.script)
		}
		f.t.Run(c.name, func(t *testing.T) {
			sub := *f
			if sub.t = t; asMain {
				sub = *newFixture(t, f.cfg)
				sub.spec.Env["WORD"] = "hello"
			}
			c.run(&sub, asMain)
		})
	}
}

func awaitSize(size string) string {
	return "until [ \"`stty size`\" = '" + size + "' ]; do sleep 0.1; done; "
}

func (c attachedCase) run(f *fixture, asMain bool) {
	var out, errOut output
	input := make(chan driver.Input, 2)
	streams, prompt := &driver.Streams{Started: func() {}, Notify: func(string) {}, Input: input, Out: &out, Err: &errOut}, &errOut
	if c.terminal {
		streams.Terminal, prompt = &driver.TerminalSize{Columns: 80, Rows: 24}, &out
	}
	ctx, cancel := context.WithTimeout(f.t.Context(), patience)
	defer cancel()
	var before []int
	if asMain {
		f.spec.Streams = streams
		f.must(f.start("sh", "-c", c.script))
	} else {
		_, before = f.processes()
	}
	var code int
	done := make(chan error, 1)
	go func() {
		if !asMain {
			result, err := f.Exec(ctx, driver.Command{Args: []string{"sh", "-c", c.script}, Streams: streams})
			code = result.Code
			done <- err
			return
		}
		exit, err := f.Wait(ctx)
		if code = exit.Code; exit.Signal != 0 {
			code = 128 + int(exit.Signal)
		}
		done <- err
	}()
	if !strings.Contains(c.script, "ready") { // cat repeats the terminal's echo once it runs
		input <- driver.Input{Data: []byte("ready\r")}
		f.await("cat to run", func() bool { return strings.Count(out.String(), "ready") == 2 })
	}
	f.await("the command to be ready", func() bool { return strings.Contains(prompt.String(), "ready") })
	for _, in := range c.input {
		input <- in
	}
	if c.disconnect {
		_, pids := f.processes()
		cancel()
		<-done
		f.await("the command to be killed", func() bool {
			return !slices.ContainsFunc(pids, func(pid int) bool { return running(pid) && !slices.Contains(before, pid) })
		})
	} else if err := <-done; err != nil || code != c.wantCode || !strings.HasSuffix(out.String(), c.wantOut) {
		f.t.Errorf("exit code %d, error %v, output %.200q and %q; want %d and %.200q", code, err, &out, &errOut, c.wantCode, c.wantOut)
	}
}
