package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// localContext is the built-in context for the cluster in the data directory.
const localContext = "local"

// userConfig is the file in which `fairlead auth login` saves contexts.
type userConfig struct {
	Current  string                   `json:"currentContext,omitempty"` // empty means localContext
	Contexts map[string]*savedContext `json:"contexts"`
}

// savedContext is a cluster and the token with which to call it.
type savedContext struct {
	URL   string `json:"url"`
	User  string `json:"user,omitempty"`
	Token string `json:"token,omitempty"` // empty after a logout
	serverTrust
}

// configPath returns the path of the user's configuration, or "" if there is no home directory.
func configPath(env Env) string {
	switch {
	case env.Getenv("FAIRLEAD_CONFIG") != "":
		return env.Getenv("FAIRLEAD_CONFIG")
	case env.Getenv("XDG_CONFIG_HOME") != "":
		return filepath.Join(env.Getenv("XDG_CONFIG_HOME"), "fairlead", "config.json")
	case runtime.GOOS == "windows" && env.Getenv("APPDATA") != "":
		return filepath.Join(env.Getenv("APPDATA"), "fairlead", "config.json")
	case env.Getenv("HOME") != "":
		return filepath.Join(env.Getenv("HOME"), ".config", "fairlead", "config.json")
	}
	return ""
}

// readConfig returns an empty configuration if there is no file, or if HOME belongs to another account.
func readConfig(env Env) (*userConfig, error) {
	config := &userConfig{}
	err := fsutil.ReadJSON(configPath(env), config)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.ENOTDIR) {
		return nil, errcode.New(errcode.Invalid, "repair the file, or delete it and log in again", "cannot read %s: %w", configPath(env), err)
	}
	if config.Contexts == nil {
		config.Contexts = map[string]*savedContext{}
	}
	maps.DeleteFunc(config.Contexts, func(_ string, c *savedContext) bool { return c == nil })
	return config, nil
}

// updateConfig changes the configuration under a lock. The file is readable only by its owner.
func updateConfig(env Env, change func(*userConfig) error) error {
	path := configPath(env)
	if path == "" {
		return errcode.New(errcode.Invalid, "set HOME or FAIRLEAD_CONFIG, or use FAIRLEAD_TOKEN instead of logging in",
			"there is no directory for the configuration")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("cannot save the configuration: %w", err)
	}
	lock, err := fsutil.OpenLocked(path+".lock", fsutil.Lock)
	if err != nil {
		return fmt.Errorf("cannot save the configuration: %w", err)
	}
	defer lock.Close()
	config, err := readConfig(env)
	if err != nil {
		return err
	}
	if err := change(config); err != nil {
		return err
	}
	content, err := json.MarshalIndent(config, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot encode the configuration: %w", err)
	}
	return fsutil.WriteFile(path, append(content, '\n'))
}

func (c *userConfig) find(name string) (*savedContext, error) {
	if saved := c.Contexts[name]; saved != nil {
		return saved, nil
	}
	return nil, errcode.New(errcode.NotFound, "run `fairlead auth context list`, or create it with `fairlead auth login URL --name "+name+"`",
		"context %s not found", name)
}

type contextCmd struct {
	List   contextListCmd   `cmd:"" default:"1" help:"List the clusters that you have logged in to."`
	Use    contextUseCmd    `cmd:"" help:"Select the cluster for later commands."`
	Delete contextDeleteCmd `cmd:"" help:"Delete a context from this machine, without revoking its token."`
}

type contextListCmd struct{}

func (cmd *contextListCmd) Run(c *invocation) error {
	config, err := readConfig(c.env)
	if err != nil {
		return err
	}
	type entry struct {
		Name    string `json:"name"`
		Current bool   `json:"current"`
		API     string `json:"api"`
		User    string `json:"user"`
	}
	entries := []entry{{localContext, config.Current == "", c.opts.Data, "(operator)"}}
	for _, name := range slices.Sorted(maps.Keys(config.Contexts)) {
		saved := config.Contexts[name]
		entries = append(entries, entry{name, name == config.Current, saved.URL, cmp.Or(saved.User, "(logged out)")})
	}
	if !c.out.isTable() {
		return c.out.printValue(entries)
	}
	printRows(c.out, "NAME CURRENT API USER", entries, func(e entry) []string {
		return []string{e.Name, yesNo(e.Current), e.API, sanitize(e.User)}
	})
	return nil
}

type contextUseCmd struct {
	Name string `arg:"" help:"Name of the context. \"local\" is the cluster in the data directory."`
}

func (cmd *contextUseCmd) Run(c *invocation) error {
	err := updateConfig(c.env, func(config *userConfig) (err error) {
		if config.Current = ""; cmd.Name != localContext {
			config.Current = cmd.Name
			_, err = config.find(cmd.Name)
		}
		return err
	})
	if err != nil {
		return err
	}
	c.out.line("The current context is %s.", cmd.Name)
	return exitIf(cmd.Name != localContext && warnIfContextIsOverridden(c.env), ExitFailed)
}

// warnIfContextIsOverridden reports whether the environment sends commands elsewhere.
func warnIfContextIsOverridden(env Env) (overridden bool) {
	for _, name := range []string{"FAIRLEAD_API", "FAIRLEAD_DATA", "FAIRLEAD_TOKEN"} {
		if env.Getenv(name) != "" {
			fmt.Fprintf(env.Stderr, "warning: %s is set and takes precedence over the current context; unset it\n", name)
			overridden = true
		}
	}
	return overridden
}

type contextDeleteCmd struct {
	Name string `arg:"" help:"Name of the context."`
}

func (cmd *contextDeleteCmd) Run(c *invocation) error {
	if cmd.Name == localContext {
		return errcode.New(errcode.Invalid, "", "the context %s is built in and cannot be deleted", localContext)
	}
	wasCurrent := false
	err := updateConfig(c.env, func(config *userConfig) error {
		_, err := config.find(cmd.Name)
		delete(config.Contexts, cmd.Name)
		if wasCurrent = config.Current == cmd.Name; wasCurrent {
			config.Current = ""
		}
		return err
	})
	if err != nil {
		return err
	}
	c.out.line("context %s deleted", cmd.Name)
	if wasCurrent {
		c.out.line("The current context is %s.", localContext)
	}
	return nil
}
