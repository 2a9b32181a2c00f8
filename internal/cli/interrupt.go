package cli

import (
	"context"
	"math"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// SignalContext returns a context that is canceled by SIGINT, SIGTERM or SIGHUP. A second SIGINT or
// SIGTERM exits the process immediately, leaving instances running.
func SignalContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	signals := make(chan os.Signal, 2)
	// SIGHUP never forces an exit: both the shell and the kernel send one when a terminal closes.
	// If it was ignored at startup, as under nohup, it stays ignored.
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

// How long a command may take to end after an interrupt.
const (
	// usualGrace is enough to remove temporary files.
	usualGrace = 2 * time.Second
	// undoGrace exceeds the time limits of the commands that stop a builder, a remote command or a backup, or end a drill or a lease.
	undoGrace = 20 * time.Second
	// unlimitedGrace is for servers, which have their own limits on draining.
	unlimitedGrace = time.Duration(math.MaxInt64)
)

// allowGrace gives the command longer to end after an interrupt. Call it before starting something that must then be undone.
func (inv *invocation) allowGrace(d time.Duration) { inv.grace.Store(int64(d)) }

// runInterruptibly returns the command's exit code. If the command outlasts an interrupt by its grace period, because it
// waits for a pipe or computes, it is left to end with the process.
func (inv *invocation) runInterruptibly(command func() int) int {
	done := make(chan int, 1)
	go func() { done <- command() }()
	select {
	case code := <-done:
		return code
	case <-inv.ctx.Done():
	}
	for waited := usualGrace; ; waited += usualGrace { // the command may extend its period meanwhile
		select {
		case code := <-done:
			return code
		case <-time.After(usualGrace):
		}
		if waited >= time.Duration(inv.grace.Load()) {
			return ExitFailed // a message could block too
		}
	}
}
