// Package userns runs functions of this program in a child process that has the privileges to manage
// containers: a private mount namespace and, unless the host runs as root, a user namespace in which
// the host's user is root. A Go process cannot enter a user namespace itself, because it has threads.
package userns

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// resultFD is the descriptor on which the child process returns its result.
const resultFD = 3

// Func is a function that runs in a child process. Its argument and result are passed as JSON.
type Func[Arg, Result any] struct{ name string }

// Stdio holds the standard streams of the child process. Each is optional.
type Stdio struct {
	In       io.Reader
	Out, Err io.Writer
}

type response[Result any] struct {
	Result Result
	Error  *errcode.Error
}

// Define declares a function under a unique name, which is the child's program name. body reads [Stdio.In]
// from its second parameter. The result must initialize a package-level variable, because in the child,
// Define runs body and exits.
func Define[Arg, Result any](name string, body func(Arg, io.Reader) (Result, error)) Func[Arg, Result] {
	if os.Args[0] == name {
		serve(body)
	}
	return Func[Arg, Result]{name}
}

// DefineAction is [Define] for a function without input or result.
func DefineAction[Arg any](name string, body func(Arg) error) Func[Arg, struct{}] {
	return Define(name, func(arg Arg, _ io.Reader) (struct{}, error) { return struct{}{}, body(arg) })
}

func serve[Arg, Result any](body func(Arg, io.Reader) (Result, error)) {
	syscall.CloseOnExec(resultFD)
	syscall.Umask(0o022)
	var arg Arg
	var res response[Result]
	in := json.NewDecoder(os.Stdin)
	err := in.Decode(&arg) // blocks until the parent has mapped the IDs
	if err == nil {
		res.Result, err = body(arg, bufio.NewReader(io.MultiReader(in.Buffered(), os.Stdin)))
	}
	if err != nil {
		res.Error = &errcode.Error{
			Code: errcode.CodeOf(err), Message: err.Error(), Hint: errcode.HintOf(err), Reason: errcode.ReasonOf(err),
		}
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		res.Error.Code = errcode.Exhausted
	}
	_ = json.NewEncoder(os.NewFile(resultFD, "result")).Encode(res) // fails only if the parent is gone
	syscall.Exit(0)                                                 // os.Exit sleeps under the race detector
}

// Call runs the function in a new process and returns its result. An error keeps its code, hint and
// reason, and a full disk is [errcode.Exhausted].
func (f Func[Arg, Result]) Call(ctx context.Context, ids Mapping, arg Arg, stdio Stdio) (Result, error) {
	var res response[Result]
	request, err := json.Marshal(arg)
	if err != nil {
		return res.Result, err
	}
	results, childEnd, err := os.Pipe()
	if err != nil {
		return res.Result, err
	}
	defer results.Close()
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = []string{f.name}, stdio.Out, stdio.Err, []*os.File{childEnd}
	stdin, err := ids.start(cmd)
	childEnd.Close()
	if err != nil {
		return res.Result, err
	}
	_, inputErr := stdin.Write(request)
	if inputErr == nil && stdio.In != nil {
		_, inputErr = io.Copy(stdin, stdio.In)
	}
	stdin.Close()
	resultErr := json.NewDecoder(results).Decode(&res)
	waitErr := cmd.Wait()
	switch {
	case inputErr != nil && !errors.Is(inputErr, syscall.EPIPE):
		return res.Result, inputErr
	case resultErr != nil:
		return res.Result, fmt.Errorf("%s failed: %w", f.name, cmp.Or(waitErr, resultErr))
	case res.Error != nil:
		return res.Result, res.Error
	}
	return res.Result, nil
}

var (
	removeAll = DefineAction("fairlead-remove", os.RemoveAll)
	// AppArmor can allow a user namespace and deny every capability in it, so the probe uses one.
	probe = DefineAction("fairlead-probe-namespaces", func(struct{}) error {
		if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("cannot mount in a new namespace: %w", err)
		}
		return nil
	})
)

// Check returns an error if this process cannot create and use the namespaces, and map the IDs of m.
func (m Mapping) Check(ctx context.Context) error {
	_, err := probe.Call(ctx, m, struct{}{}, Stdio{})
	if err != nil || m.Rootless {
		return err
	}
	first, _, err := BlockRange()
	if err != nil {
		return err
	}
	shifter, err := Block(first).NewShifter()
	if err == nil {
		shifter.Close()
	}
	return err
}

// RemoveAll is like [os.RemoveAll], but also removes files that belong to subordinate IDs.
func RemoveAll(path string) error {
	err := os.RemoveAll(path)
	if errors.Is(err, os.ErrPermission) {
		_, err = removeAll.Call(context.Background(), Detect(), path, Stdio{})
	}
	return err
}
