package process

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// maxUnreadBytes is the most that a pipe can hold. Reading stops there after a command's exit, in case a daemon
// keeps writing.
const maxUnreadBytes = 1 << 20

// ReasonInstanceExited marks the error of a command whose instance ended first.
const ReasonInstanceExited = "InstanceExited"

// Pipes is the host's end of a command's standard streams.
type Pipes struct {
	// Stdio is the value for [shim.Command.Stdio].
	Stdio []string
	// Console, if set, is a socket to which the command's runtime must send the master of a new terminal.
	Console string

	streams  *driver.Streams
	fifos    []*os.File // standard input, output and error
	master   *os.File   // nil without a terminal
	console  *listen.UnixListener
	releases []func() error
	exited   chan struct{}
	copying  sync.WaitGroup
}

// NewPipes creates FIFOs in dir, which only the host's user may enter. If the command gets a terminal, its runtime
// creates that. The result must be passed to [LaunchAttached] or [Instance.RunAttached], or else closed.
func NewPipes(s *driver.Streams, dir string) (_ *Pipes, err error) {
	p, prefix := &Pipes{streams: s, exited: make(chan struct{})}, filepath.Join(dir, "io-"+rand.Text()+".")
	defer func() {
		if err != nil {
			p.Close()
			err = fmt.Errorf("cannot create the command's input and output: %w", err)
		}
	}()
	for i := range 3 {
		path := prefix + strconv.Itoa(i)
		p.releases = append(p.releases, func() error { return os.Remove(path) })
		// The mode lets a command of any user open /dev/stdout.
		if err := cmp.Or(unix.Mkfifo(path, 0o600), os.Chmod(path, 0o666)); err != nil {
			return nil, err
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		p.Stdio, p.fifos, p.releases = append(p.Stdio, path), append(p.fifos, f), append(p.releases, f.Close)
	}
	if s.Terminal != nil {
		p.Console = prefix + "sock"
		if p.console, err = listen.Unix(p.Console); err != nil {
			return nil, err
		}
		p.releases = append(p.releases, p.console.Close)
	}
	return p, nil
}

// connect makes cmd, which runs on the host, use new pipes or a new terminal.
func connect(cmd *shim.Command, s *driver.Streams, dir string) (p *Pipes, err error) {
	if cmd.Terminal = s.Terminal != nil; !cmd.Terminal {
		p, err = NewPipes(s, dir)
	} else {
		p = &Pipes{streams: s, exited: make(chan struct{})}
		if err = p.openTerminal(cmd.Credential); err != nil {
			p.Close()
			err = fmt.Errorf("cannot create a terminal: %w", err)
		}
	}
	if err == nil {
		cmd.Stdio = p.Stdio
	}
	return p, err
}

func (p *Pipes) openTerminal(owner *syscall.Credential) (err error) {
	if p.master, err = os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		return err
	}
	p.releases = append(p.releases, p.master.Close)
	var number uint32
	err = control(p.master, func(fd int) (err error) {
		number, err = unix.IoctlGetUint32(fd, unix.TIOCGPTN)
		return cmp.Or(err, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	})
	if err != nil {
		return err
	}
	path := fmt.Sprint("/dev/pts/", number)
	p.Stdio = []string{path, path, path}
	if owner != nil {
		err = os.Chown(path, int(owner.Uid), -1)
	}
	return cmp.Or(err, p.resize(*p.streams.Terminal))
}

// control calls f with the file's descriptor. Unlike Fd, it does not make the file blocking.
func control(file *os.File, f func(fd int) error) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { err = f(int(fd)) })
	return cmp.Or(closed, err)
}

func (p *Pipes) resize(size driver.TerminalSize) error {
	return control(p.master, func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: size.Columns, Row: size.Rows})
	})
}

// receiveTerminal takes the terminal that the runtime of a started command has sent.
func (p *Pipes) receiveTerminal() error {
	defer time.AfterFunc(shimTimeout, func() { p.console.Close() }).Stop()
	conn, err := p.console.Accept()
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(shimTimeout)) // the connection is open
	rights := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(make([]byte, unix.PathMax), rights)
	messages, _ := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) == 0 {
		return cmp.Or(err, io.ErrUnexpectedEOF)
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return err
	}
	err = unix.SetNonblock(fds[0], true)
	p.master = os.NewFile(uintptr(fds[0]), "terminal")
	p.releases = append(p.releases, p.master.Close)
	return err
}

// begin starts copying, once the command has started. Signals go to conn.
func (p *Pipes) begin(conn *shimConn, isMain bool) error {
	if p.console != nil {
		if err := p.receiveTerminal(); err != nil {
			return fmt.Errorf("cannot receive the command's terminal: %w", err)
		}
	}
	p.streams.Started()
	p.copyOutputs()
	go func() {
		for {
			select {
			case in := <-p.streams.Input:
				// These fail only if the command has exited.
				if p.deliver(in) && isMain {
					_ = conn.send(shim.Request{Op: shim.OpSignal, Signal: syscall.SIGINT, Delivered: true})
				}
				if in.Signal != 0 {
					_ = conn.send(shim.Request{Op: shim.OpSignal, Signal: in.Signal})
				}
			case <-p.exited:
				return
			}
		}
	}()
	return nil
}

// deliver passes on all of in but its signal, and reports whether that makes the terminal send SIGINT.
func (p *Pipes) deliver(in driver.Input) (interrupts bool) {
	if p.master == nil {
		if _, _ = p.fifos[0].Write(in.Data); in.End {
			p.fifos[0].Close()
		}
		return false
	}
	if in.Resize != nil {
		_ = p.resize(*in.Resize)
	}
	var modes *unix.Termios
	if control(p.master, func(fd int) (err error) { modes, err = unix.IoctlGetTermios(fd, unix.TCGETS); return err }) != nil {
		return false
	}
	if _, _ = p.master.Write(in.Data); in.End {
		_, _ = p.master.Write([]byte{modes.Cc[unix.VEOF], modes.Cc[unix.VEOF]}) // the first may only end a partial line
	}
	return modes.Lflag&unix.ISIG != 0 && modes.Cc[unix.VINTR] != 0 && bytes.IndexByte(in.Data, modes.Cc[unix.VINTR]) >= 0
}

func (p *Pipes) outputs() map[*os.File]io.Writer {
	all := map[*os.File]io.Writer{}
	if len(p.fifos) == 3 {
		all[p.fifos[1]], all[p.fifos[2]] = p.streams.Out, p.streams.Err
	}
	if p.master != nil {
		all[p.master] = p.streams.Out
	}
	return all
}

// copyOutputs copies each output until Close interrupts that, and then whatever is still buffered.
func (p *Pipes) copyOutputs() {
	for from, to := range p.outputs() {
		p.copying.Go(func() {
			buf := make([]byte, 31<<10) // fills one message of a session
			if _, err := io.CopyBuffer(to, struct{ io.Reader }{from}, buf); errors.Is(err, os.ErrDeadlineExceeded) {
				_, _ = io.CopyBuffer(to, io.LimitReader(buffered{from}, maxUnreadBytes), buf) // the writer's owner sees its errors
			}
		})
	}
}

// buffered reads a non-blocking file until it would have to wait.
type buffered struct{ file *os.File }

func (b buffered) Read(p []byte) (n int, _ error) {
	if control(b.file, func(fd int) (err error) { n, err = unix.Read(fd, p); return err }) != nil || n == 0 {
		return 0, io.EOF
	}
	return n, nil
}

// Close delivers the remaining output of a command that has exited, and releases the pipes. p may be nil.
func (p *Pipes) Close() {
	if p == nil {
		return
	}
	close(p.exited)
	for f := range p.outputs() {
		_ = f.SetReadDeadline(time.Now()) // FIFOs and terminals support deadlines
	}
	p.copying.Wait()
	for _, release := range p.releases {
		_ = release() // files that remain are removed with the instance
	}
}

// LaunchAttached is like [Launch], if p is nil or the main process uses it. Wait, or a failure, closes p.
func LaunchAttached(ctx context.Context, spec driver.Spec, network *shim.Network, p *Pipes, steps ...shim.Step) (*Instance, error) {
	inst, err := Launch(ctx, spec, network, steps...)
	if err != nil || p == nil {
		p.Close()
		return inst, err
	}
	inst.pipes = p
	if err := p.begin(inst.conn, true); err != nil {
		err = errors.Join(err, inst.Kill())
		_, _ = inst.Wait(context.WithoutCancel(ctx))
		return nil, err
	}
	return inst, nil
}

// RunAttached is like [Instance.Run] for a command that uses p, which it closes. For pidFile, see [shim.Step].
func (inst *Instance) RunAttached(ctx context.Context, cmd shim.Command, pidFile string, p *Pipes) (driver.ExecResult, error) {
	defer p.Close()
	exited := errcode.New(errcode.Unavailable, "", "instance %s has exited", inst.ref.ID).WithReason(ReasonInstanceExited)
	conn, err := dialShim(inst.ref.StateDir)
	if isShimGone(err) {
		return driver.ExecResult{}, exited
	} else if err != nil {
		return driver.ExecResult{}, err
	}
	defer conn.Close()
	var result shim.ExecResult
	starting, cancel := context.WithTimeout(ctx, shim.StartTimeout+shimTimeout)
	defer cancel()
	if conn.call(starting, shim.Request{Op: shim.OpAttach, Command: cmd, PIDFile: pidFile}, &result) != nil {
		return driver.ExecResult{}, cmp.Or[error](starting.Err(), exited)
	}
	if failure := result.Failure; failure != nil {
		if !failure.BadCommand {
			return driver.ExecResult{}, failure
		} else if pidFile == "" {
			return driver.ExecResult{}, errcode.Wrap(errcode.Invalid, "", failure)
		}
		reason, _ := io.ReadAll(io.LimitReader(buffered{p.fifos[2]}, 1<<10))
		return driver.ExecResult{}, RuncFailure(reason)
	}
	if err := p.begin(conn, false); err != nil {
		return driver.ExecResult{}, err
	}
	// The command must be dead before its input is closed, or it would take a part of that for the whole.
	defer context.AfterFunc(ctx, func() {
		_ = conn.SetDeadline(time.Now().Add(shim.KillTimeout))
		_ = conn.Conn.(*net.UnixConn).CloseWrite()
	})()
	if conn.replies.Decode(&result) != nil {
		return driver.ExecResult{}, cmp.Or[error](ctx.Err(), exited)
	}
	return driver.ExecResult{Code: shim.Code(result.Status)}, ctx.Err()
}
