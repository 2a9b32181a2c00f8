package process

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Spec is all that is needed to make a process.
type Spec struct {
	Path   string   // of the file to run
	Args   []string // argv[0] as it was declared
	Env    map[string]string
	Dir    string
	User   *User
	Output *os.File // both outputs; the process itself holds it open
}

func environ(env map[string]string) []string {
	out := make([]string, 0, len(env))
	for _, k := range slices.Sorted(maps.Keys(env)) {
		out = append(out, k+"="+env[k])
	}
	return out
}

// FindCommand resolves a command as the instance would: with a slash from its
// folder, otherwise in its PATH. The error tells where it looked.
func FindCommand(name, dir, path string) (string, error) {
	if name == "" {
		return "", errcode.New(errcode.Invalid, "", "cannot run an empty command")
	}
	if strings.Contains(name, "/") {
		if !filepath.IsAbs(name) {
			name = filepath.Join(dir, name)
		}
		if err := executable(name); err != nil {
			return "", errcode.New(errcode.Invalid, "", "cannot run %s: %w", name, err)
		}
		return name, nil
	}
	var found error
	for _, d := range filepath.SplitList(path) {
		file := filepath.Join(d, name)
		err := executable(file)
		if err == nil && filepath.IsAbs(file) {
			return file, nil
		}
		if err != nil && !os.IsNotExist(err) && found == nil {
			found = errcode.New(errcode.Invalid, "", "cannot run %s: %w", file, err)
		}
	}
	if found != nil {
		return "", found
	}
	return "", errcode.New(errcode.Invalid, "a command with a slash is taken as a file",
		"cannot find %q: looked in %s", name, strings.Join(filepath.SplitList(path), ", "))
}

func executable(file string) error {
	st, err := os.Stat(file)
	switch {
	case err != nil:
		return err
	case st.IsDir():
		return fmt.Errorf("it is a folder")
	case st.Mode()&0o111 == 0:
		return fmt.Errorf("it is not executable")
	default:
		return nil
	}
}

// Dirs of one instance, under one that is removed with it.
type Dirs struct {
	base string
	Work string // empty at its start: where it runs unless its template says otherwise
	Temp string
}

// MakeDirs makes them, owned by whom the instance runs as. The base stays
// the host's, and lets its user pass through.
func MakeDirs(base string, user *User) (Dirs, error) {
	f := Dirs{base: base, Work: filepath.Join(base, "dir"), Temp: filepath.Join(base, "tmp")}
	if err := os.Mkdir(f.base, 0o711); err != nil {
		return f, fmt.Errorf("cannot make the instance's folder: %w", err)
	}
	for _, d := range []string{f.Work, f.Temp} {
		if err := os.Mkdir(d, 0o700); err != nil {
			return f, fmt.Errorf("cannot make the instance's folder: %w", err)
		}
		if user == nil {
			continue
		}
		if err := os.Chown(d, int(user.Credential.Uid), int(user.Credential.Gid)); err != nil {
			return f, fmt.Errorf("cannot give the instance its folder: %w", err)
		}
	}
	return f, nil
}

// spawn makes the process, in a session of its own.
func spawn(l Spec) (*os.Process, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, fmt.Errorf("cannot start: %w", err)
	}
	defer null.Close()
	sys := &syscall.SysProcAttr{Setsid: true}
	if l.User != nil {
		sys.Credential = l.User.Credential
	}
	attr := &os.ProcAttr{Dir: l.Dir, Env: environ(l.Env), Files: []*os.File{null, l.Output, l.Output}, Sys: sys}
	// A file that was just written is busy as long as another fork of this
	// process, made meanwhile, has not reached its exec.
	for wait := time.Millisecond; ; wait *= 2 {
		p, err := os.StartProcess(l.Path, l.Args, attr)
		if err == nil {
			return p, nil
		}
		if !errors.Is(err, syscall.ETXTBSY) || wait > time.Second {
			return nil, errcode.New(errcode.Invalid, "", "cannot start %s: %w", l.Path, err)
		}
		time.Sleep(wait)
	}
}

// IsResourceShortage reports whether Start failed because the machine lacks memory or PIDs.
func IsResourceShortage(err error) bool {
	return errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.ENOMEM)
}
