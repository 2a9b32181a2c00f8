package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// process is a child process, which is terminated if the benchmark exits.
type process struct {
	cmd  *exec.Cmd
	out  output
	done chan struct{}
}

// output collects a process's output. It is safe for concurrent use.
type output struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.Write(b)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.String()
}

func startProcess(env []string, name string, args ...string) (*process, error) {
	p := &process{cmd: exec.Command(name, args...), done: make(chan struct{})}
	p.cmd.Env = append(os.Environ(), env...)
	p.cmd.Stdout, p.cmd.Stderr = &p.out, &p.out
	// Linux may divide CPU time between sessions. Each Fairlead instance has its own, so the peers'
	// backends need one too.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		p.cmd.Wait() // failures are diagnosed from the output
		close(p.done)
	}()
	return p, nil
}

func (p *process) pid() int { return p.cmd.Process.Pid }

// stop sends SIGTERM, then SIGKILL after 15 s, and waits for the process to exit.
func (p *process) stop() {
	p.cmd.Process.Signal(syscall.SIGTERM) // it may have exited already
	select {
	case <-p.done:
	case <-time.After(15 * time.Second):
		p.cmd.Process.Kill()
		<-p.done
	}
}

// await polls until cond is true. It fails if the process exits or 30 s pass.
func (p *process) await(ctx context.Context, desc string, cond func() bool) error {
	timeout := time.After(30 * time.Second)
	for !cond() {
		select {
		case <-p.done:
			return fmt.Errorf("%s exited while waiting for %s:\n%s", filepath.Base(p.cmd.Path), desc, p.out.String())
		case <-timeout:
			return fmt.Errorf("%s: timed out after 30 s waiting for %s:\n%s", filepath.Base(p.cmd.Path), desc, p.out.String())
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}

func (p *process) awaitPort(ctx context.Context, address string) error {
	return p.await(ctx, "a listener on "+address, func() bool {
		c, err := net.Dial("tcp", address)
		if err != nil {
			return false
		}
		c.Close()
		return true
	})
}

// freeAddress returns an unused loopback address below the ephemeral and instance port ranges.
func freeAddress() (string, error) {
	for i := range 5000 {
		address := fmt.Sprintf("127.0.0.1:%d", 10000+(os.Getpid()*41+int(time.Now().UnixNano()/1000)+i)%9000)
		l, err := net.Listen("tcp", address)
		if err == nil {
			l.Close()
			return address, nil
		}
	}
	return "", errors.New("no free port between 10000 and 19000")
}

// freeAddresses returns n distinct unused addresses.
func freeAddresses(n int) ([]string, error) {
	seen, all := map[string]bool{}, []string{}
	for len(all) < n {
		a, err := freeAddress()
		if err != nil {
			return nil, err
		}
		if !seen[a] {
			seen[a], all = true, append(all, a)
		}
	}
	return all, nil
}

func portOf(address string) string { return address[strings.LastIndexByte(address, ':')+1:] }

// sleep waits for d, or returns the context's error.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// build compiles one of the benchmarks' own commands in the given module directory, and returns the binary's path.
func (b *bench) build(ctx context.Context, module, command string, flags ...string) (string, error) {
	return buildInto(ctx, b.tools, module, command, flags...)
}

// buildInto is like build, but writes to dir. It keeps a binary that is already there.
func buildInto(ctx context.Context, dir, module, command string, flags ...string) (string, error) {
	to := filepath.Join(dir, filepath.Base(command))
	if _, err := os.Stat(to); err == nil {
		return to, nil
	}
	fmt.Printf("building %s\n", filepath.Base(command))
	args := append([]string{"build", "-o", to}, flags...)
	_, err := runCommand(ctx, module, "go", append(args, command)...)
	return to, err
}

// runCommand runs a command in dir and returns its standard output. Errors include the last lines of
// output.
func runCommand(ctx context.Context, dir, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, lastLines(errs.String()), lastLines(out.String()))
	}
	return out.String(), nil
}

func lastLines(s string) string {
	lines := strings.Split(s, "\n")
	return strings.Join(lines[max(0, len(lines)-30):], "\n")
}
