package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// fileFlags select a set of manifests.
type fileFlags struct {
	File  string `short:"f" name:"file" required:"" placeholder:"FILE|DIR|-" help:"YAML file, a directory to search for .yaml, .yml and .json files, or - for standard input."`
	Prune bool   `name:"prune" help:"Delete what an earlier apply of this set created, and its manifests no longer declare."`
	Set   string `name:"set" placeholder:"NAME" help:"Name of the set. Default: the path, after its Git repository's origin or else this machine's name."`
}

// readInput returns the contents of a file, or of standard input for "-".
func (inv *invocation) readInput(name string) ([]byte, error) {
	in := inv.env.Stdin
	if name != "-" {
		file, err := os.Open(name)
		if err != nil {
			return nil, errcode.New(errcode.Invalid, "", "cannot read input file: %w", err)
		}
		defer file.Close()
		in = file
	}
	text, err := io.ReadAll(io.LimitReader(in, maxInputBytes+1))
	if err == nil && len(text) > maxInputBytes {
		err = errcode.New(errcode.Invalid, "", "cannot read input file: larger than %d bytes", maxInputBytes)
	}
	return text, err
}

// read returns the names and contents of the files. It skips the hidden files and directories in a directory.
func (f fileFlags) read(c *invocation) (names []string, texts [][]byte, err error) {
	if info, _ := os.Stat(f.File); f.File == "-" || info == nil || !info.IsDir() {
		names = []string{f.File}
	} else {
		err = fs.WalkDir(os.DirFS(f.File), ".", func(path string, d fs.DirEntry, err error) error {
			switch hidden := path != "." && strings.HasPrefix(filepath.Base(path), "."); {
			case err != nil:
				return errcode.New(errcode.Invalid, "", "cannot read %s: %w", f.File, err)
			case hidden && d.IsDir():
				return fs.SkipDir
			case !hidden && !d.IsDir() && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(path)):
				names = append(names, filepath.Join(f.File, path))
			}
			return nil
		})
	}
	for _, name := range names {
		text, readErr := c.readInput(name)
		texts, err = append(texts, text), cmp.Or(err, readErr)
	}
	return names, texts, err
}

// setName returns a name that is the same wherever a repository is checked out, and differs between
// repositories. It is empty for standard input.
func (f fileFlags) setName(c *invocation) string {
	path, err := filepath.EvalSymlinks(f.File)
	if f.Set != "" || f.File == "-" || err != nil {
		return f.Set
	}
	path, _ = filepath.Abs(path) // fails only without a working directory
	dir, base := path, ""
	if info, err := os.Stat(path); err == nil && !info.IsDir() {
		dir, base = filepath.Split(path)
	}
	origin, originErr := exec.CommandContext(c.ctx, "git", "-C", dir, "config", "remote.origin.url").Output()
	prefix, prefixErr := exec.CommandContext(c.ctx, "git", "-C", dir, "rev-parse", "--show-prefix").Output()
	if originErr != nil || prefixErr != nil {
		host, _ := os.Hostname()
		return host + ":" + filepath.ToSlash(path)
	}
	repository := repositoryPrefix.ReplaceAllString(strings.TrimSuffix(strings.TrimSpace(string(origin)), ".git"), "")
	return strings.TrimSuffix(strings.Replace(repository, ":", "/", 1)+"/"+strings.TrimSpace(string(prefix))+base, "/")
}

// repositoryPrefix matches the scheme and credentials in a Git URL.
var repositoryPrefix = regexp.MustCompile(`^(\w+://)?([^/]*@)?`)

const maxInputBytes = 8 << 20

type applyCmd struct {
	fileFlags
	DryRun bool `name:"dry-run" help:"Validate the manifests, and show the changes if a control plane is reachable. Nothing is uploaded, pulled or changed."`
	Force  bool `name:"force" help:"Create new revisions, and resolve image tags again, even if nothing has changed. Implies --yes, except for --prune."`
	Yes    bool `short:"y" name:"yes" help:"Accept settings that are refused as unsafe, and let --prune delete data or everything."`
	Watch  bool `name:"watch" help:"Keep running: retry after failures, and apply the file again whenever it changes."`
	followFlags

	// watching is set for each apply of --watch. That does not follow rollouts, because it would miss
	// changes to the file meanwhile, and would deploy a rolled-back release again and again.
	watching bool
}

// Run applies all manifests in one transaction, which fails if someone else changes one of their
// workloads in the meantime.
func (cmd *applyCmd) Run(c *invocation) error {
	if cmd.Watch {
		return cmd.watch(c)
	}
	set, err := cmd.loadManifests(c)
	if err != nil {
		return err
	}
	defer set.close()
	cl, err := c.dial()
	if err == nil {
		defer cl.close()
		err = set.buildRequests(c, cl, cmd.Force)
	}
	switch {
	case cmd.DryRun && (isUnreachable(err) || errors.Is(err, errcode.Unavailable)):
		fmt.Fprintln(c.env.Stderr, "Dry run: the manifests are valid. No control plane is available to compare them with.")
		return nil
	case err != nil:
		return err
	}
	for _, s := range set.services {
		if err := cmd.checkVerifiable(s.Strategy, s.Template(s.digest)); err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
	}
	complete, err := set.checkReferences(c, cl)
	switch {
	case err != nil:
		return err
	case cmd.DryRun:
		return set.printDryRun(c, cl, complete, cmd.Yes || cmd.Force && !cmd.Prune)
	case !complete:
		return errcode.New(errcode.Invalid, "", "the manifests need secrets or revisions that do not exist; nothing was changed")
	}
	return cmd.apply(c, cl, set)
}

func (set manifestSet) printDryRun(c *invocation, cl *client, complete, force bool) error {
	if _, err := set.printDifferences(c, cl, false, complete, force); err != nil {
		return err
	}
	verdict := "valid"
	if !complete {
		verdict += ", but cannot be applied until the secrets and revisions above exist"
	}
	fmt.Fprintf(c.env.Stderr, "Dry run: the manifests are %s. Nothing was changed.\n", verdict)
	return nil
}

// apply uploads the programs, stores everything and then waits for the rollouts.
func (cmd *applyCmd) apply(c *invocation, cl *client, set manifestSet) error {
	req := set.request(cmd.Yes || cmd.Force && !cmd.Prune)
	if req.DryRun = true; slices.ContainsFunc(set.programs(), func(s *manifestService) bool { return s.digest != "" }) {
		if _, err := cl.ApplyResources(c.ctx, req); err != nil { // an invalid set must not even upload
			return apiError(err)
		}
	}
	for _, s := range set.programs() {
		if err := s.uploadProgram(c, cl); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	req.DryRun = false
	resp, err := cl.ApplyResources(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	var failed error
	written := false
	for _, r := range resp.GetResults() {
		changed := r.GetAction() != fairleadv1.ResourceResult_ACTION_UNCHANGED
		if written = written || changed; changed || !set.deploys(r) {
			failed = cmp.Or(failed, changeFlags{}.print(c, r))
		}
	}
	for _, j := range resp.GetJobs() {
		written, failed = written || !j.GetUnchanged(), cmp.Or(failed, printDeployedJob(c, j))
	}
	for i, d := range resp.GetDeploys() {
		if written = written || !d.GetUnchanged(); d.GetMessage() != "" {
			fmt.Fprintf(c.env.Stderr, "%s: %s\n", set.services[i].Name, sanitize(d.GetMessage()))
		}
	}
	for i, d := range resp.GetDeploys() {
		failed = cmp.Or(failed, cmd.waitFor(c, cl, applyResult{set.services[i].Name, d}))
	}
	return c.applyExitError(written, failed)
}

// applyExitError returns the error that sets the exit code of `fairlead apply`. It replaces ExitInvalid
// with ExitFailed if something has already been written.
func (inv *invocation) applyExitError(written bool, err error) error {
	if err == nil || !written || exitCode(err) != ExitInvalid {
		return err
	}
	reportError(inv.env, err) // ExitInvalid would wrongly imply that nothing changed
	return exitError{ExitFailed}
}

// applyResult is the API's response to one manifest.
type applyResult struct {
	service string
	*fairleadv1.DeployResponse
}

func (cmd *applyCmd) waitFor(c *invocation, cl *client, result applyResult) error {
	op := cmd.operation(result.service, "deploy", result.GetGeneration())
	op.follow = !cmd.watching
	if result.GetUnchanged() && !result.GetInProgress() {
		return c.reportUnchanged(cl, op, result.DeployResponse)
	}
	return c.waitFor(cl, op)
}
