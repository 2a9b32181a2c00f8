package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type fileFlag struct {
	File string `short:"f" name:"file" required:"" placeholder:"FILE|-" help:"YAML file with one or more manifests, or - for standard input."`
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
	DryRun bool `name:"dry-run" help:"Validate the manifests, and show the changes if a control plane is reachable. Nothing is uploaded, pulled or changed."`
	Force  bool `name:"force" help:"Create new revisions, and resolve image tags again, even if nothing has changed. Update sources even if that loses their instances."`
	Watch  bool `name:"watch" help:"Keep running: retry after failures, and apply the file again whenever it changes."`
	followFlags

	// watching is set for each apply of --watch. That does not follow rollouts, because it would miss
	// changes to the file meanwhile, and would deploy a rolled-back release again and again.
	watching bool
}

// Run checks all manifests, and then applies them. A manifest is rejected if someone else changes its
// service in the meantime.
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
		return set.printDryRun(c, cl, complete)
	case !complete:
		return errcode.New(errcode.Invalid, "", "the manifests need secrets or revisions that do not exist; nothing was changed")
	}
	return cmd.apply(c, cl, set)
}

func (set manifestSet) printDryRun(c *invocation, cl *client, complete bool) error {
	if _, err := set.printDifferences(c, cl, false); err != nil {
		return err
	}
	verdict := "valid"
	if !complete {
		verdict += ", but cannot be applied until the secrets and revisions above exist"
	}
	fmt.Fprintf(c.env.Stderr, "Dry run: the manifests are %s. Nothing was changed.\n", verdict)
	return nil
}

// apply sets the secrets, integrations and jobs, submits each service and then waits for the rollouts.
func (cmd *applyCmd) apply(c *invocation, cl *client, set manifestSet) error {
	written, err := c.applySecrets(cl, set.secrets)
	if err != nil {
		return c.applyExitError(written, err)
	}
	changed, err := set.applyIntegrations(c, cl, false)
	if written = written || changed; err != nil {
		return c.applyExitError(written, err)
	}
	for _, j := range set.jobs {
		changed, err := j.apply(c, cl)
		if err != nil {
			return c.applyExitError(written, fmt.Errorf("job %s: %w", j.Name, err))
		}
		written = written || changed
	}
	var submitted []applyResult
	for _, s := range set.services {
		a, err := c.submitManifest(cl, s)
		if err != nil {
			c.printSubmitted(submitted)
			return c.applyExitError(written, fmt.Errorf("service %s: %w", s.Name, err))
		}
		submitted, written = append(submitted, a), written || !a.GetUnchanged()
	}
	changed, failed := set.applyIntegrations(c, cl, true)
	written = written || changed
	for _, a := range submitted {
		failed = cmp.Or(failed, cmd.waitFor(c, cl, a))
	}
	return c.applyExitError(written, failed)
}

func (inv *invocation) applySecrets(cl *client, secrets map[string]manifest.Secret) (written bool, _ error) {
	for _, name := range slices.Sorted(maps.Keys(secrets)) {
		resp, err := cl.secrets.SetSecret(inv.ctx, &fairleadv1.SetSecretRequest{
			Name: name, Namespace: secrets[name].Namespace, Values: secrets[name].Values,
		})
		if err != nil {
			return written, fmt.Errorf("secret %s: %w", name, apiError(err))
		}
		outcome := "is already up to date"
		if !resp.GetUnchanged() {
			written, outcome = true, "has a new version"
		}
		fmt.Fprintln(inv.env.Stderr, "secret", name, outcome)
	}
	return written, nil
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

// submitManifest uploads a service's program, if any, and submits its deploy request.
func (inv *invocation) submitManifest(cl *client, s *manifestService) (applyResult, error) {
	if err := s.uploadProgram(inv, cl); err != nil {
		return applyResult{}, err
	}
	resp, err := cl.Deploy(deployContext(inv.ctx, s.request), s.request)
	if err != nil {
		return applyResult{}, apiError(err)
	}
	if text := resp.GetMessage(); text != "" {
		fmt.Fprintf(inv.env.Stderr, "%s: %s\n", s.Name, sanitize(text))
	}
	return applyResult{service: s.Name, DeployResponse: resp}, nil
}

// printSubmitted lists the rollouts that were submitted before a later manifest failed.
func (inv *invocation) printSubmitted(submitted []applyResult) {
	for _, a := range submitted {
		if !a.GetUnchanged() {
			fmt.Fprintf(inv.env.Stderr, "generation %d of %s was already submitted and continues to roll out\n", a.GetGeneration(), a.service)
		}
	}
}

func (cmd *applyCmd) waitFor(c *invocation, cl *client, result applyResult) error {
	op := cmd.operation(result.service, "deploy", result.GetGeneration())
	op.follow = !cmd.watching
	if result.GetUnchanged() && !result.GetInProgress() {
		return c.reportUnchanged(cl, op, result.DeployResponse)
	}
	return c.waitFor(cl, op)
}
