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

// Spec describes a process to start.
type Spec struct {
	Path   string   // the executable
	Args   []string // includes argv[0], as written in the template
	Env    map[string]string
	Dir    string
	User   *User
	Output *os.File // stdout and stderr
}

// formatEnv formats env as sorted KEY=VALUE strings.
func formatEnv(env map[string]string) []string {
	out := make([]string, 0, len(env))
	for _, k := range slices.Sorted(maps.Keys(env)) {
		out = append(out, k+"="+env[k])
	}
	return out
}

// FindCommand returns the path of an executable. A name that contains a slash is resolved against
// workDir. Other names are looked up in searchPath, which has the format of $PATH.
func FindCommand(name, workDir, searchPath string) (string, error) {
	if name == "" {
		return "", errcode.New(errcode.Invalid, "", "cannot run an empty command")
	}
	if strings.Contains(name, "/") {
		if !filepath.IsAbs(name) {
			name = filepath.Join(workDir, name)
		}
		if err := checkExecutable(name); err != nil {
			return "", errcode.New(errcode.Invalid, "", "cannot run %s: %w", name, err)
		}
		return name, nil
	}
	var firstErr error
	for _, d := range filepath.SplitList(searchPath) {
		file := filepath.Join(d, name)
		err := checkExecutable(file)
		if err == nil && filepath.IsAbs(file) {
			return file, nil
		}
		if err != nil && !os.IsNotExist(err) && firstErr == nil {
			firstErr = errcode.New(errcode.Invalid, "", "cannot run %s: %w", file, err)
		}
	}
	if firstErr != nil {
		return "", firstErr
	}
	return "", errcode.New(errcode.Invalid, "to run a file that is not in PATH, use a path such as ./NAME",
		"cannot find %q in PATH (%s)", name, strings.Join(filepath.SplitList(searchPath), ", "))
}

func checkExecutable(file string) error {
	st, err := os.Stat(file)
	switch {
	case err != nil:
		return err
	case st.IsDir():
		return fmt.Errorf("is a directory")
	case st.Mode()&0o111 == 0:
		return fmt.Errorf("file is not executable")
	default:
		return nil
	}
}

// Dirs holds an instance's private directories, which are deleted with the instance.
type Dirs struct {
	Work string // the default working directory, initially empty
	Temp string
}

// MakeDirs creates an instance's directories under baseDir, owned by user. The host owns baseDir
// itself, which other users can only traverse.
func MakeDirs(baseDir string, user *User) (Dirs, error) {
	f := Dirs{Work: filepath.Join(baseDir, "dir"), Temp: filepath.Join(baseDir, "tmp")}
	if err := os.Mkdir(baseDir, 0o711); err != nil {
		return f, fmt.Errorf("cannot create the instance's directory: %w", err)
	}
	for _, d := range []string{f.Work, f.Temp} {
		if err := os.Mkdir(d, 0o700); err != nil {
			return f, fmt.Errorf("cannot create the instance's directory: %w", err)
		}
		if user == nil {
			continue
		}
		if err := os.Chown(d, int(user.Credential.Uid), int(user.Credential.Gid)); err != nil {
			return f, fmt.Errorf("cannot change the owner of the instance's directory: %w", err)
		}
	}
	return f, nil
}

// spawn starts the process in a new Unix session.
func spawn(spec Spec) (*os.Process, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, fmt.Errorf("cannot open the process's standard input: %w", err)
	}
	defer null.Close()
	sys := &syscall.SysProcAttr{Setsid: true}
	if spec.User != nil {
		sys.Credential = spec.User.Credential
	}
	attr := &os.ProcAttr{Dir: spec.Dir, Env: formatEnv(spec.Env), Files: []*os.File{null, spec.Output, spec.Output}, Sys: sys}
	// Executing a newly written file fails with ETXTBSY while a concurrent fork still has it open.
	for wait := time.Millisecond; ; wait *= 2 {
		p, err := os.StartProcess(spec.Path, spec.Args, attr)
		if err == nil {
			return p, nil
		}
		if !errors.Is(err, syscall.ETXTBSY) || wait > time.Second {
			return nil, errcode.New(errcode.Invalid, "", "cannot start %s: %w", spec.Path, err)
		}
		time.Sleep(wait)
	}
}

// IsResourceShortage reports whether Start failed because the machine lacks memory or PIDs.
func IsResourceShortage(err error) bool {
	return errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.ENOMEM)
}
