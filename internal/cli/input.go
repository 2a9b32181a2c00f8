package cli

import (
	"os"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

var errInterrupted = errcode.New(errcode.Timeout, "", "interrupted; nothing was changed")

// readInput returns the bytes of a file, or of standard input for "-". An interrupt ends the wait for a pipe or a terminal.
func (inv *invocation) readInput(name string, limit int) ([]byte, error) {
	var content []byte
	done := make(chan error, 1)
	go func() { // after an interrupt, it ends with the process
		var err error
		if name == "-" {
			content, err = userfile.ReadFrom(fileLabel(name), inv.env.Stdin, limit)
		} else {
			content, err = userfile.Read(name, limit)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return content, err
	case <-inv.ctx.Done():
		return nil, errInterrupted
	}
}

// wouldPrompt reports whether readInput would wait for the user to type.
func (inv *invocation) wouldPrompt(name string) bool {
	f, ok := inv.env.Stdin.(*os.File)
	return name == "-" && ok && isTerminal(f)
}

func fileLabel(name string) string {
	if name == "-" {
		return "stdin"
	}
	return name
}
