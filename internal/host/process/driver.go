// Package process runs instances as Linux processes. [Driver] runs programs directly on the host.
// [Instance] is the client of an instance's shim, on which other drivers also build.
package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

var errEmptyCommand = errcode.New(errcode.Invalid, "", "cannot run an empty command")

// isolationAdvice follows the error of an isolated process that cannot use its program or directory. It is part of the
// message, because an instance's status has no hint.
const isolationAdvice = "each service runs as its own user, so move it where all users can read it, " +
	"upload it with --source, or start the host with --no-isolate"

// Driver runs instances that share the host's file system.
type Driver struct {
	// Path is the default value of $PATH.
	Path string
	// Isolated is set if instances run as other users even when their template names none.
	Isolated bool
	// SharedNetwork leaves instances in the machine's network, instead of giving each its own.
	SharedNetwork bool
	// Artifact returns the path of the executable with the given digest, downloading it if necessary.
	Artifact func(ctx context.Context, digest string) (string, error)
}

// Prepare implements [driver.Driver].
func (d *Driver) Prepare(ctx context.Context, t workload.Template) (err error) {
	if len(t.Command) == 0 {
		return errEmptyCommand
	}
	if err := d.checkNetwork(t.MTLS); err != nil {
		return err
	}
	var user *syscall.Credential
	if d.Isolated && t.User == "" {
		user = nobody // the service's own user is not known yet
	}
	var dirErr error
	if t.Dir != "" && t.Source == "" {
		dirErr = asUser(user, func() error { return checkWorkDir(t.Dir) })
	}
	switch {
	case t.Artifact != "":
		_, err = d.Artifact(ctx, t.Artifact)
	case t.SourceCommand() != "": // the control plane checks a command in the source directory
	case t.Env["PATH"] == "" && !strings.Contains(t.Command[0], "/"):
		_, err = FindCommand(t.Command[0], t.Dir, d.Path, nil)
	case user == nil || strings.Contains(t.Command[0], "/"):
		err = asUser(user, func() error {
			_, err := FindCommand(t.Command[0], t.Dir, t.Env["PATH"], nil)
			return err
		})
	}
	for _, err := range []error{dirErr, err} {
		if err != nil && (user == nil || !errors.Is(err, syscall.EACCES)) { // Start decides that
			return err
		}
	}
	return nil
}

// checkWorkDir looks inside dir, which needs the permission to enter it.
func checkWorkDir(dir string) error {
	if st, err := os.Stat(dir + "/."); errors.Is(err, syscall.EACCES) {
		return errcode.New(errcode.Invalid, "", "cannot enter the working directory %s: %w", dir, syscall.EACCES)
	} else if err != nil || !st.IsDir() || !filepath.IsAbs(dir) {
		return errcode.New(errcode.Invalid, "", "working directory %s does not exist", dir)
	}
	return nil
}

// Start implements [driver.Driver].
func (d *Driver) Start(ctx context.Context, spec driver.Spec) (driver.Instance, error) {
	if err := d.checkNetwork(spec.Network.Inbound.IsValid()); err != nil {
		return nil, err
	}
	cmd, err := d.command(ctx, spec)
	if errors.Is(err, syscall.EACCES) && d.Isolated && spec.Template.User == "" {
		return nil, fmt.Errorf("%w; %s", err, isolationAdvice)
	}
	if err != nil {
		return nil, err
	}
	var pipes *Pipes
	if spec.Streams != nil {
		if pipes, err = connect(&cmd, spec.Streams, spec.StateDir); err != nil {
			return nil, err
		}
	}
	inst, err := LaunchAttached(ctx, spec, d.network(spec), pipes, shim.Step{Command: cmd})
	if err != nil {
		return nil, err
	}
	return inst, nil
}

// command creates the instance's private directories and returns its main command.
func (d *Driver) command(ctx context.Context, spec driver.Spec) (cmd shim.Command, err error) {
	t := spec.Template
	if len(t.Command) == 0 {
		return cmd, errEmptyCommand
	}
	work, temp := filepath.Join(spec.Dir, "dir"), filepath.Join(spec.Dir, "tmp")
	cmd = shim.Command{Dir: cmp.Or(spec.WorkDir, t.Dir, work), Cgroups: spec.Cgroups}
	if err := cmp.Or(makeDir(work, spec.User), makeDir(temp, spec.User)); err != nil {
		return cmd, err
	}
	env := map[string]string{"PATH": d.Path, "HOME": work, "TMPDIR": temp, "LANG": cmp.Or(os.Getenv("LANG"), "C.UTF-8")}
	if spec.User != nil {
		cmd.Credential, env["HOME"] = spec.User.Credential, cmp.Or(spec.User.Home, work)
		env["USER"], env["LOGNAME"] = spec.User.Name, spec.User.Name
		cmd.PrivateTemp = temp
		for _, v := range spec.Volumes {
			cmd.Mounts = append(cmd.Mounts, shim.Mount{Source: fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), v.Mount.Fd()), Target: v.Path})
		}
	}
	if err := asUser(cmd.Credential, func() error { return checkWorkDir(cmd.Dir) }); err != nil {
		return cmd, err
	}
	maps.Copy(env, spec.Env)
	cmd.Env = FormatEnv(env)
	for _, arg := range t.Command {
		cmd.Args = append(cmd.Args, driver.ExpandVars(arg, env))
	}
	if t.Artifact != "" {
		cmd.Path, err = d.installArtifact(ctx, spec)
	} else {
		// The name is not expanded, because errors quote it and variables may be secret.
		searcher := cmd.Credential
		if env["PATH"] == d.Path && !strings.Contains(t.Command[0], "/") {
			searcher = nil // the host chose these directories, so errors may say what is in them
		}
		err = asUser(searcher, func() (err error) {
			cmd.Path, err = FindCommand(t.Command[0], cmd.Dir, env["PATH"], cmd.Credential)
			return err
		})
	}
	if err == nil && cmd.PrivateTemp != "" {
		err = cmp.Or(checkNotHidden(cmd.Dir), checkNotHidden(cmd.Path))
	}
	return cmd, err
}

// checkNotHidden returns an error if path is in a directory that an isolated process does not see.
func checkNotHidden(path string) error {
	for _, dir := range shim.TempDirs {
		if strings.HasPrefix(filepath.Clean(path), dir+"/") {
			return errcode.New(errcode.Invalid, "", "cannot use %s, because an isolated service has its own %s; "+
				"move it, or upload it with --source", path, dir)
		}
	}
	return nil
}

// installArtifact returns a path at which the instance's user can run its executable.
func (d *Driver) installArtifact(ctx context.Context, spec driver.Spec) (string, error) {
	cached, err := d.Artifact(ctx, spec.Template.Artifact)
	if err != nil || spec.User == nil {
		return cached, err
	}
	path := filepath.Join(spec.Dir, "program")
	if err := copyExecutable(cached, path, spec.User); err != nil {
		return "", fmt.Errorf("cannot copy an artifact: %w", err)
	}
	return path, nil
}

// copyExecutable creates a copy of a file that only user can read and run.
func copyExecutable(from, to string, user *driver.User) error {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o500)
	if err != nil {
		return err
	}
	_, err = io.Copy(dst, src)
	return errors.Join(err, dst.Chown(int(user.Credential.Uid), int(user.Credential.Gid)), dst.Close())
}

// makeDir creates a directory that only user can access.
func makeDir(dir string, user *driver.User) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil && user != nil {
		err = os.Chown(dir, int(user.Credential.Uid), int(user.Credential.Gid))
	}
	if err != nil {
		return fmt.Errorf("cannot create the instance's directory: %w", err)
	}
	return nil
}

// Adopt implements [driver.Driver].
func (*Driver) Adopt(ref driver.Ref) (driver.Instance, error) {
	inst, err := Attach(ref)
	if err != nil {
		return nil, err
	}
	return inst, nil
}

// Cleanup implements [driver.Driver]. A process leaves nothing outside its directories.
func (*Driver) Cleanup(driver.Ref) error { return nil }
