package container

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
)

// attachment tells runc how to connect a process to the host's [process.Pipes].
type attachment struct {
	Stdio []string
	Flags []string
}

// attach creates the pipes for p, a process of the container that has the given state directory.
func attach(p *specs.Process, s *driver.Streams, stateDir string) (*process.Pipes, attachment, error) {
	pipes, err := process.NewPipes(s, stateDir)
	if err != nil {
		return nil, attachment{}, err
	}
	a := attachment{Stdio: pipes.Stdio}
	if size := s.Terminal; size != nil {
		p.Terminal, p.ConsoleSize = true, &specs.Box{Width: uint(size.Columns), Height: uint(size.Rows)}
		a.Flags = []string{"--console-socket", "../" + filepath.Base(pipes.Console)} // an absolute path could be too long
	}
	return pipes, a, nil
}

// execAttached runs p in the container. runc detaches from it, so that no data passes through runc, and the shim
// can kill it.
func (inst *instance) execAttached(ctx context.Context, p specs.Process, pidFile string, s *driver.Streams) (driver.ExecResult, error) {
	pipes, a, err := attach(&p, s, inst.ref.StateDir)
	if err != nil {
		return driver.ExecResult{}, err
	}
	cmd := inst.execCommand(pidFile, []string{"--log", os.DevNull}, append(a.Flags, "--detach"))
	cmd.Stdio = a.Stdio
	if cmd.Input, err = json.Marshal(p); err != nil {
		pipes.Close()
		return driver.ExecResult{}, err
	}
	return inst.RunAttached(ctx, cmd, pidFile, pipes)
}
