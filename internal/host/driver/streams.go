package driver

import (
	"io"
	"syscall"
)

// Command is a command for [Instance.Exec].
type Command struct {
	Args []string
	// Env adds to the instance's variables, or replaces them.
	Env map[string]string
	// Container names a sidecar. Empty means the main container.
	Container string
	// Streams is optional. Without it, the command has no input, and its output is in the result.
	Streams *Streams
}

// Streams attaches a user to a command.
type Streams struct {
	// Terminal, if set, gives the command a terminal of this size. All of its output then goes to Out.
	Terminal *TerminalSize
	// Started is called once the command can receive input, and before any output.
	Started func()
	// Input is read until the command exits. It must not be closed.
	Input <-chan Input
	// Out and Err have received all of the output by the time that the exit is reported.
	Out, Err io.Writer
	// Notify shows a remark, such as why a pod does not start. NoShell is set if its image is known to lack a shell.
	Notify  func(string)
	NoShell bool
}

// TerminalSize is measured in characters.
type TerminalSize struct{ Columns, Rows uint16 }

// Input is an event for a command. Each field is optional.
type Input struct {
	Data   []byte
	End    bool // of standard input
	Resize *TerminalSize
	Signal syscall.Signal // one that ends a process by default
}
