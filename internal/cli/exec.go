package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/term"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	// exitExecFailed is the exit code of exec and run if they have none from the command, as with ssh.
	exitExecFailed = 255
	// resizeInterval is how often the terminal's size is read. Windows has no signal for a change.
	resizeInterval = 200 * time.Millisecond
	// interruptTimeout is how long an interrupted command may take to exit before it is killed.
	interruptTimeout = 10 * time.Second
	linuxSIGINT      = 2
)

// commandFlags are the arguments that exec and run share.
type commandFlags struct {
	Name    string   `arg:"" noun:"service" help:"Name of the service, pool or job."`
	Command []string `arg:"" optional:"" help:"The command, after --. Default: a shell."`
	Env     []string `sep:"none" placeholder:"K=V" help:"Set an environment variable for the command. May be repeated."`
	TTY     *bool    `short:"t" negatable:"" help:"Give the command a terminal. Default: if standard input and output are terminals."`
}

type execCmd struct {
	commandFlags
	Instance  string `short:"i" placeholder:"ID" help:"The ID or slot of the instance. Default: a live one of the serving revision."`
	Container string `short:"c" placeholder:"NAME" help:"Run the command in this sidecar."`
}

func (cmd *execCmd) Run(c *invocation) error {
	return cmd.run(c, &pb.ExecCommand{Instance: cmd.Instance, Container: cmd.Container})
}

type runCmd struct{ commandFlags }

func (cmd *runCmd) Run(c *invocation) error { return cmd.run(c, &pb.ExecCommand{NewInstance: true}) }

func (f *commandFlags) run(c *invocation, cmd *pb.ExecCommand) error {
	code, err := f.exitCode(c, cmd)
	if err != nil {
		code = exitExecFailed
		reportError(c.env, err)
	}
	return exitIf(code != 0, code)
}

func (f *commandFlags) exitCode(c *invocation, cmd *pb.ExecCommand) (int, error) {
	s := execSession{in: c.env.Stdin, out: unprotected(c.env.Stdout), errOut: unprotected(c.env.Stderr), interrupt: c.ctx}
	cmd.Arguments, cmd.Env = f.Command, map[string]string{}
	if _, ok := terminalFD(s.in); f.TTY == nil && ok && isTerminal(s.out) || f.TTY != nil && *f.TTY {
		cmd.Terminal, cmd.Env["TERM"] = s.size(), cmp.Or(c.env.Getenv("TERM"), "xterm")
	}
	for _, setting := range f.Env {
		name, value, ok := strings.Cut(setting, "=")
		if !ok {
			return 0, naming.Invalidf("use NAME=VALUE", "invalid --env value %q", setting)
		}
		cmd.Env[name] = value
	}
	cl, err := c.dial()
	if err != nil {
		return 0, err
	}
	defer cl.close()
	c.allowGrace(undoGrace)
	return s.run(cl, &pb.ExecRequest{Service: f.Name, Command: cmd})
}

// execSession connects a remote command to this process's standard streams.
type execSession struct {
	in          io.Reader
	out, errOut io.Writer
	interrupt   context.Context // done once the user has interrupted this process
}

// run returns the command's exit code.
func (s execSession) run(cl *client, req *pb.ExecRequest) (int, error) {
	ctx, abort := context.WithCancelCause(context.WithoutCancel(s.interrupt))
	defer abort(nil)
	interrupted := errors.New("interrupted; the command was killed")
	stopAborting := context.AfterFunc(s.interrupt, func() { abort(interrupted) })
	call, hc, err := cl.tunnel(ctx)
	if err != nil {
		return 0, err
	}
	stream, err := fairleadv1connect.NewExecAPIServiceClient(hc, cl.baseURL, connect.WithAcceptCompression("gzip", nil, nil)).Exec(call)
	if err != nil {
		return 0, apiError(err)
	}
	_ = stream.Send(req) // Receive returns the error
	input := make(chan *pb.SessionInput)
	go s.sendInput(ctx, req.GetCommand().GetTerminal(), input, stream.Send)
	for started := false; ; {
		m, err := stream.Receive()
		if err != nil {
			return 0, cmp.Or(context.Cause(ctx), sessionError(err, started))
		}
		out := m.GetOutput()
		if out.GetNotice() != "" {
			fmt.Fprint(s.errOut, "fairlead: "+sanitize(out.GetNotice())+lineEnd(s.errOut))
			continue
		}
		if !started {
			started = true
			stopAborting()
			defer context.AfterFunc(s.interrupt, func() { time.AfterFunc(interruptTimeout, func() { abort(interrupted) }) })()
			if fd, ok := terminalFD(s.in); ok && req.GetCommand().GetTerminal() != nil {
				saved, err := term.MakeRaw(fd)
				if err != nil {
					return 0, fmt.Errorf("cannot set up the terminal: %w", err)
				}
				defer func() { _ = term.Restore(fd, saved) }() // it may have been closed
			}
			go func() {
				if err := readInput(ctx, s.in, input); err != nil {
					abort(err) // so that the command does not take a part of its input for the whole
				}
			}()
		}
		if err := cmp.Or(writeIfAny(s.out, out.GetData()), writeIfAny(s.errOut, out.GetErrorData())); err != nil {
			return 0, fmt.Errorf("cannot write the command's output: %w", err)
		}
		if out != nil && out.ExitCode != nil {
			return int(out.GetExitCode()), nil
		}
	}
}

// sessionError explains why a call ended without an exit code.
func sessionError(err error, started bool) error {
	if err = apiError(err); !started || errcode.ReasonOf(err) != "" && !errors.Is(err, errcode.Unavailable) {
		return err
	}
	if errcode.ReasonOf(err) == "" {
		err = fmt.Errorf("the connection to the API failed: %w", err)
	}
	return errcode.New(errcode.Unknown, "the command is killed, unless it was run with exec in a pod; its output may be incomplete",
		"lost contact with the command: %w", err)
}

// sendInput sends input, the terminal's new sizes, an interruption and keepalives, until ctx is done. size is nil
// without a terminal.
func (s execSession) sendInput(ctx context.Context, size *pb.TerminalSize, input <-chan *pb.SessionInput, send func(*pb.ExecRequest) error) {
	keepalive, interrupt := time.Tick(rpcauth.ReadTimeout/3), s.interrupt.Done()
	var checkSize <-chan time.Time
	if size != nil {
		checkSize = time.Tick(resizeInterval)
	}
	for {
		var in *pb.SessionInput
		select {
		case in = <-input:
		case <-keepalive:
		case <-interrupt:
			in, interrupt = &pb.SessionInput{Signal: linuxSIGINT}, nil
		case <-checkSize:
			current := s.size()
			if proto.Equal(current, size) {
				continue
			}
			in, size = &pb.SessionInput{Resize: current}, current
		case <-ctx.Done():
			return
		}
		if send(&pb.ExecRequest{Input: in}) != nil {
			return
		}
	}
}

func readInput(ctx context.Context, r io.Reader, input chan<- *pb.SessionInput) error {
	for {
		buf := make([]byte, 31<<10) // a message that exceeds 32 KiB costs the server much more
		n, err := r.Read(buf)
		if err != nil && err != io.EOF {
			return fmt.Errorf("cannot read standard input: %w", err)
		}
		select {
		case input <- &pb.SessionInput{Data: buf[:n], End: err != nil}:
		case <-ctx.Done():
			return nil
		}
		if err != nil {
			return nil
		}
	}
}

func writeIfAny(w io.Writer, data []byte) (err error) {
	if len(data) > 0 {
		_, err = w.Write(data)
	}
	return err
}

// size returns the size of the user's terminal, or a customary one.
func (s execSession) size() *pb.TerminalSize {
	for _, stream := range []any{s.out, s.in} {
		if fd, ok := terminalFD(stream); ok {
			if columns, rows, err := term.GetSize(fd); err == nil && columns > 0 {
				return &pb.TerminalSize{Columns: uint32(columns), Rows: uint32(rows)}
			}
		}
	}
	return &pb.TerminalSize{Columns: 80, Rows: 24}
}

func terminalFD(stream any) (fd int, ok bool) {
	if f, isFile := stream.(*os.File); isFile {
		return int(f.Fd()), term.IsTerminal(int(f.Fd()))
	}
	return 0, false
}

// lineEnd returns a line ending that also works while a terminal is in raw mode.
func lineEnd(w io.Writer) string {
	if isTerminal(w) {
		return "\r\n"
	}
	return "\n"
}
