package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type fileFlag struct {
	File string `short:"f" name:"file" required:"" placeholder:"FILE|-" help:"YAML file with one or more manifests, or - for standard input."`
}

// loadManifests parses all manifests and hashes their executables, so that invalid input is reported before
// any API call.
func (f fileFlag) loadManifests(c *invocation) ([]loadedManifest, error) {
	text, dir, err := f.readBytes(c)
	if err != nil {
		return nil, err
	}
	all, err := manifest.Parse(text)
	if err != nil {
		return nil, err
	}
	out := make([]loadedManifest, 0, len(all))
	for _, d := range all {
		loaded, err := loadManifest(d, dir)
		if err != nil {
			return nil, fmt.Errorf("service %s: %w", d.Metadata.Name, err)
		}
		out = append(out, loaded)
	}
	return out, nil
}

const maxInputBytes = 8 << 20

// readBytes returns the contents of the --file input and the directory for resolving relative paths.
func (f fileFlag) readBytes(c *invocation) (text []byte, dir string, err error) {
	in, dir := c.env.Stdin, "."
	if f.File != "-" {
		file, err := os.Open(f.File)
		if err != nil {
			return nil, "", errcode.New(errcode.Invalid, "", "cannot read input file: %w", err)
		}
		defer file.Close()
		in, dir = file, filepath.Dir(f.File)
	}
	text, err = io.ReadAll(io.LimitReader(in, maxInputBytes+1))
	if err == nil && len(text) > maxInputBytes {
		err = errcode.New(errcode.Invalid, "", "cannot read input file: larger than %d bytes", maxInputBytes)
	}
	return text, dir, err
}

type applyCmd struct {
	fileFlag
	waitFlags
}

// Run submits each manifest and then waits for the rollouts. A manifest is rejected if someone else
// changes its service in the meantime.
func (cmd *applyCmd) Run(c *invocation) error {
	all, err := cmd.loadManifests(c)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	var submitted []applyResult
	for _, d := range all {
		a, err := c.submitManifest(cl, d)
		if err != nil {
			c.printSubmitted(submitted)
			return c.applyExitError(submitted, fmt.Errorf("service %s: %w", d.Metadata.Name, err))
		}
		submitted = append(submitted, a)
	}
	var failed error
	for _, a := range submitted {
		failed = cmp.Or(failed, c.waitForApply(cl, a, cmd.waitFlags))
	}
	return c.applyExitError(submitted, failed)
}

// applyExitError returns the error that sets the exit code of `fairlead apply`. It replaces ExitInvalid
// with ExitFailed if a submitted manifest has already changed a service.
func (inv *invocation) applyExitError(submitted []applyResult, err error) error {
	written := slices.ContainsFunc(submitted, func(a applyResult) bool { return !a.GetUnchanged() })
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

// submitManifest uploads a manifest's executable, if any, and submits its deploy request.
func (inv *invocation) submitManifest(cl *client, d loadedManifest) (applyResult, error) {
	base, err := inv.baseSettings(cl, d.Metadata.Name, inv.env.Stderr)
	if err != nil {
		return applyResult{}, err
	}
	if d.executable != nil {
		if err := inv.upload(cl, d.executable); err != nil {
			return applyResult{}, err
		}
	}
	d.request.ExpectedGeneration = base.GetGeneration()
	resp, err := cl.Deploy(inv.ctx, connect.NewRequest(d.request))
	if err != nil {
		return applyResult{}, apiError(err)
	}
	if text := resp.Msg.GetMessage(); text != "" {
		fmt.Fprintf(inv.env.Stderr, "%s: %s\n", d.Metadata.Name, sanitize(text))
	}
	return applyResult{service: d.Metadata.Name, DeployResponse: resp.Msg}, nil
}

// printSubmitted lists the rollouts that were submitted before a later manifest failed.
func (inv *invocation) printSubmitted(submitted []applyResult) {
	for _, a := range submitted {
		if !a.GetUnchanged() {
			fmt.Fprintf(inv.env.Stderr, "generation %d of %s was already submitted and continues to roll out\n", a.GetGeneration(), a.service)
		}
	}
}

func (inv *invocation) waitForApply(cl *client, result applyResult, wait waitFlags) error {
	if result.GetUnchanged() {
		return inv.printUnchanged(cl, operation{service: result.service}, result.DeployResponse)
	}
	return inv.waitFor(cl, operation{service: result.service, generation: result.GetGeneration(), verb: "deploy", wait: wait})
}

// loadedManifest is a manifest and the local executable that it refers to, if any.
type loadedManifest struct {
	manifest.Service
	executable *artifact
	request    *fairleadv1.DeployRequest
}

// loadManifest hashes the manifest's executable and builds its deploy request. A relative executable
// path is resolved against dir.
func loadManifest(s manifest.Service, dir string) (loadedManifest, error) {
	command := s.Command()
	if len(command) > 0 && strings.Contains(command[0], "/") && !filepath.IsAbs(command[0]) {
		if command[0] = filepath.Join(dir, command[0]); !strings.Contains(command[0], "/") {
			command[0] = "./" + command[0]
		}
	}
	file, err := localArtifact(command)
	if err != nil {
		return loadedManifest{}, err
	}
	digest := ""
	if file != nil {
		digest = file.digest
	}
	req, err := s.Request(digest)
	return loadedManifest{s, file, req}, err
}

type diffCmd struct {
	fileFlag
	ShowEnv bool `name:"show-env" help:"Show the values of environment variables."`
}

// Run prints the changes that apply would make, and exits with ExitFailed if there are any.
func (cmd *diffCmd) Run(c *invocation) error {
	all, err := cmd.loadManifests(c)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	out := []manifest.Difference{}
	for _, d := range all {
		base, err := c.baseSettings(cl, d.Metadata.Name, c.env.Stderr)
		if err != nil {
			return err
		}
		out = append(out, manifest.Diff(base, d.request, cmd.ShowEnv)...)
	}
	if err := c.out.printDifferences(out); err != nil {
		return err
	}
	if len(out) > 0 {
		return exitError{ExitFailed}
	}
	return nil
}

func (p *printer) printDifferences(diffs []manifest.Difference) error {
	if !p.isTable() {
		return p.printValue(diffs)
	}
	last := ""
	for _, d := range diffs {
		if d.Service != last {
			last = d.Service
			p.line("%s", d.Service)
		}
		d.Current, d.Desired = sanitize(d.Current), sanitize(d.Desired)
		if d.Current != "" {
			p.line("%s", p.colorize(red, fmt.Sprintf("- %-16s %s", d.Field, d.Current)))
		}
		if d.Desired != "" {
			p.line("%s", p.colorize(green, fmt.Sprintf("+ %-16s %s", d.Field, d.Desired)))
		}
	}
	return nil
}
