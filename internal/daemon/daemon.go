// Package daemon wires components into server processes: one per role, or all roles together for
// `fairlead up`. Roles that share a process use the same sockets, mutual TLS and join tokens as
// separate ones.
package daemon

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"runtime/debug"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

// Roles starts the server processes on behalf of the CLI.
type Roles struct{}

// SignalContext returns a context that is canceled by SIGINT, SIGTERM or SIGHUP. A second SIGINT or
// SIGTERM exits immediately, leaving instances running for the next start to take over. SIGHUP never
// forces an exit, because both the shell and the kernel send one when a terminal closes. If SIGHUP
// was ignored at startup, it stays ignored.
func SignalContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	signals := make(chan os.Signal, 2)
	if !signal.Ignored(syscall.SIGHUP) {
		hangup := make(chan os.Signal, 1)
		signal.Notify(hangup, syscall.SIGHUP)
		go func() { // lives as long as the process
			<-hangup
			cancel()
		}()
	}
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() { // lives as long as the process
		<-signals
		cancel()
		<-signals
		os.Exit(1)
	}()
	return ctx, cancel
}

// process is the state shared by all roles in an OS process.
type process struct {
	options.Process
	log *slog.Logger
	ops *telemetry.Ops

	listeners sync.Map // set of HOST:PORT strings
}

// listensOn reports whether the address is known to reach one of this process's listeners.
func (p *process) listensOn(target netip.AddrPort) bool {
	for address := range p.listeners.Range {
		own, _ := netip.ParseAddrPort(address.(string))
		viaWildcard := own.Addr().IsUnspecified() && target.Addr().IsLoopback()
		if own == target || viaWildcard && own.Port() == target.Port() {
			return true
		}
	}
	return false
}

func newProcess(p options.Process) (*process, error) {
	if err := dataformat.CheckDataDir(p.Data); err != nil {
		return nil, dataDirError(p.Data, err)
	}
	tuneMemory()
	// A closed output pipe must not kill the process and orphan its instances. Catch SIGPIPE instead of
	// ignoring it, because instances would inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if err := setCloseOnExec(); err != nil {
		return nil, err
	}
	p.Stdout = cmp.Or(p.Stdout, io.Discard)
	p.Stderr = cmp.Or(p.Stderr, io.Discard)
	log, err := telemetry.NewLogger(p.Stderr, p.LogFormat, p.LogLevel)
	if err != nil {
		return nil, err
	}
	ops := telemetry.NewOps(log)
	if p.Pprof {
		ops.EnableProfiling()
	}
	return &process{Process: p, log: log, ops: ops}, nil
}

// serveOps starts the health and metrics server and returns its address.
func (p *process) serveOps(address string) (string, error) {
	addr, err := p.ops.Listen(address)
	if err != nil {
		return "", listenError("--ops", address, err)
	}
	p.listeners.Store(addr.String(), nil)
	return addr.String(), nil
}

// closeTimeout limits each shutdown step other than draining.
const closeTimeout = 2 * time.Second

func (p *process) closeOpsServer() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	return p.ops.Shutdown(ctx)
}

func (p *process) printLine(format string, args ...any) { fmt.Fprintf(p.Stdout, format+"\n", args...) }

// task is a background goroutine that can be stopped and waited for.
type task struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error // set before done is closed
}

// startTask runs f in a goroutine until the returned task is stopped. Canceling ctx does not stop it,
// so that shutdown can stop tasks in a defined order.
func startTask(ctx context.Context, f func(context.Context) error) *task {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &task{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		r.err = f(ctx)
	}()
	return r
}

// stop cancels the task, waits for it and returns its error. It does nothing on a nil task.
func (r *task) stop() error {
	if r == nil {
		return nil
	}
	r.cancel()
	<-r.done
	return r.err
}

// setCloseOnExec marks all file descriptors above stderr close-on-exec. Otherwise an instance could
// inherit a pipe and keep its reader waiting indefinitely.
func setCloseOnExec() error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("cannot list open files: %w", err)
	}
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd > 2 {
			// A descriptor that has been closed since the listing was not inherited.
			_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETFD, unix.FD_CLOEXEC)
		}
	}
	return nil
}

// gcPercent is the default GOGC value. It trades memory for tail latency: at Go's default of 100, a
// busy gateway collects its small heap so often that garbage collection dominates its slowest
// requests (see bench/RESULTS.md). releaseMemory keeps idle usage low.
const gcPercent = 400

// tuneMemory makes garbage collection less frequent, unless the user has set GOGC.
func tuneMemory() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
}

// releaseMemory returns memory used during startup to the OS.
func releaseMemory() { debug.FreeOSMemory() }
