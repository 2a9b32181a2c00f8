package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// fileFlags select a set of manifests.
type fileFlags struct {
	Files []string `short:"f" name:"file" required:"" sep:"none" placeholder:"FILE|DIR|-" help:"YAML file, a directory to search for .yaml, .yml and .json files, or - for standard input. For a Compose file, it may be repeated to merge others into it."`
	Prune bool     `help:"Delete what an earlier apply of this set created, and its manifests no longer declare."`
	Exact bool     `help:"Let the manifests own their objects as a whole, and remove the settings that they omit, whoever made them."`
	Set   string   `placeholder:"NAME" help:"Name of the set. Default: the Git origin or machine name, and the path; for Compose, application/APP."`

	Runtime string `placeholder:"NAME" help:"Run all workloads in the files on this runtime: hosts, or the name of a Kubernetes runtime."`
	composeFlags
}

// read returns the names and contents of the files.
func (f fileFlags) read(c *invocation) (names []string, texts [][]byte, err error) {
	names, first := f.Files, f.Files[0]
	if info, _ := os.Stat(first); len(names) == 1 && first != "-" && info != nil && info.IsDir() {
		if names, err = findManifests(first, map[string]bool{}); err != nil {
			return nil, nil, errcode.New(errcode.Invalid, "", "cannot read %s: %w", first, err)
		}
	}
	if len(names) > maxSetFiles {
		return nil, nil, userfile.Errorf(first, 0, "there are more than %d files; apply its directories one by one", maxSetFiles)
	}
	total := 0
	for _, name := range names {
		text, err := c.readInput(name, userfile.MaxManifestBytes)
		if err != nil {
			return nil, nil, err
		}
		if total += len(text); total > maxSetBytes {
			return nil, nil, userfile.Errorf(first, 0, "the files are larger than %d MiB in all; apply them in parts", maxSetBytes>>20)
		}
		texts = append(texts, text)
	}
	return names, texts, nil
}

// Limits on the files of one command.
const (
	maxSetFiles = 10_000
	maxSetBytes = 2 * userfile.MaxManifestBytes
)

// findManifests returns the files below dir that are not hidden. It follows symbolic links, and fails on a
// broken one, because a prune deletes whatever it misses.
func findManifests(dir string, visited map[string]bool) (names []string, _ error) {
	target, err := filepath.EvalSymlinks(dir)
	if target, _ = filepath.Abs(target); err != nil || visited[target] {
		return nil, err
	}
	visited[target] = true
	entries, err := os.ReadDir(dir)
	for _, e := range slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), ".") }) {
		name := filepath.Join(dir, e.Name())
		info, statErr := os.Stat(name)
		if statErr != nil {
			return nil, statErr
		} else if info.IsDir() {
			below, belowErr := findManifests(name, visited)
			names, err = append(names, below...), cmp.Or(err, belowErr)
		} else if slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name))) {
			names = append(names, name)
		}
	}
	return names, err
}

// setName returns a name that is the same wherever a repository is checked out, and differs between
// repositories. It is empty for standard input.
func (f fileFlags) setName(c *invocation) string {
	path, err := filepath.EvalSymlinks(f.Files[0])
	if f.Set != "" || f.Files[0] == "-" || err != nil {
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
	return strings.TrimSuffix(repositoryName(string(origin))+"/"+strings.TrimSpace(string(prefix))+base, "/")
}

// repositoryName returns HOST/PATH for a Git URL.
func repositoryName(url string) string {
	url = repositoryPrefix.ReplaceAllString(strings.TrimSuffix(strings.TrimSpace(url), ".git"), "$1$2")
	return strings.Replace(url, ":", "/", 1)
}

// repositoryPrefix matches the start of a Git URL, and captures its host without the credentials and port.
var repositoryPrefix = regexp.MustCompile(`^\w+://(?:[^/]*@)?([^/:]*)(?::\d+)?|^[^/]*@([^/:]*)`)

type applyCmd struct {
	fileFlags
	DryRun bool `help:"Show the changes, and exit as apply would if it refused them. Without a cluster, only validate the manifests. Nothing is uploaded or changed."`
	Force  bool `help:"Create new revisions, and resolve image tags again, even if nothing has changed. Implies --yes, except for --prune."`
	Yes    bool `short:"y" help:"Accept settings that are refused as unsafe, and let --prune delete data or everything."`
	Watch  bool `help:"Keep running: retry after failures, and apply the file again whenever it changes."`
	followFlags

	NoTraffic  bool `help:"Deploy the services without sending traffic to their new revisions. The files must have no pools or jobs."`
	RunRelease bool `help:"Run the release commands of revisions that get no traffic now, instead of before they first get any."`
	FromBackup bool `help:"With --preview, fill its empty volumes from the latest scheduled backup of the live ones."`

	// watching is set for each apply of --watch. That does not follow rollouts, because it would miss
	// changes to the file meanwhile, and would deploy a rolled-back release again and again.
	watching bool
}

// Validate refuses --from-backup for the live application.
func (cmd *applyCmd) Validate() error {
	if cmd.FromBackup && cmd.Preview == nil {
		return errcode.New(errcode.Invalid, "to restore a live volume, run `fairlead volume restore`", "--from-backup needs --preview")
	}
	return nil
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
	if p := set.asPreview(); p != nil {
		p.Spec.FromBackup = cmd.FromBackup
	}
	if err := cmd.checkNoTraffic(set); err != nil {
		return err
	}
	set.noTraffic, set.runRelease = cmd.NoTraffic, cmd.RunRelease
	if cmd.DryRun {
		if err := set.printTranslation(c); err != nil {
			return err
		}
	}
	cl, err := c.dial()
	if err == nil {
		defer cl.close()
		err = set.buildRequests(c, cl, cmd.Force)
	}
	switch {
	case cmd.DryRun && isUnreachable(err) && !c.hasCluster():
		set.printDeclaredPlan(c)
		fmt.Fprintln(c.env.Stderr, "Dry run: the manifests are valid. No control plane is available to compare them with.")
		return nil
	case err != nil:
		return err
	}
	if err := set.checkLifted(); err != nil && !cmd.acceptsUnsafe() {
		return err
	}
	if cmd.Verify && len(set.services) > 0 && !slices.ContainsFunc(set.services, (*manifestService).isWatched) {
		return errNotVerifiable
	}
	complete, err := set.checkReferences(c, cl)
	switch {
	case err != nil:
		return err
	case cmd.DryRun && set.compose != nil:
		return cmd.dryRunCompose(c, cl, set, complete)
	case cmd.DryRun:
		return cmd.printDryRun(c, cl, set, complete)
	case !complete:
		return errIncomplete
	}
	return cmd.apply(c, cl, set)
}

func (cmd *applyCmd) acceptsUnsafe() bool { return cmd.Yes || cmd.Force && !cmd.Prune }

var errIncomplete = errcode.New(errcode.Invalid, "", "the manifests need secrets or revisions that do not exist; nothing was changed")

// checkNoTraffic refuses --no-traffic for workloads whose new code would run at once.
func (cmd *applyCmd) checkNoTraffic(set manifestSet) error {
	isPool := func(s *manifestService) bool { return s.Template("").Kind == workload.PoolWorkload }
	switch {
	case !cmd.NoTraffic:
	case cmd.Verify || cmd.Prune:
		return errcode.New(errcode.Invalid, "choose one", "cannot combine --no-traffic with --verify or --prune")
	case len(set.jobs) > 0 || slices.ContainsFunc(set.services, isPool):
		return errcode.New(errcode.Invalid, "apply only the services", "--no-traffic does not apply to pools and jobs, which would run their new code at once")
	case slices.ContainsFunc(set.services, (*manifestService).hasOwnSplit):
		return errcode.New(errcode.Invalid, "give the latest revision `percent: 0` in spec.traffic instead", "cannot combine --no-traffic with spec.traffic")
	}
	return nil
}

// printDryRun shows the changes, and returns the error with which apply would refuse them.
func (cmd *applyCmd) printDryRun(c *invocation, cl *client, set manifestSet, complete bool) error {
	others, denied, err := set.dryRun(c, cl, complete, cmd.acceptsUnsafe())
	if err == nil {
		_, err = set.printDifferences(c, cl, false, others)
	}
	switch {
	case err != nil:
		return applyError(err)
	case !complete:
		return errIncomplete
	case denied:
		return errcode.New(errcode.Forbidden, "to compare them without that permission, use `fairlead diff`",
			"the manifests are well formed, but you do not have the permission to apply them")
	}
	if err := set.withoutUploadedImages().useImages(c, cl, true); err != nil {
		return err
	}
	fmt.Fprintln(c.env.Stderr, "Dry run: the manifests are valid. Nothing was changed.")
	return nil
}

// withoutUploadedImages returns the set without the workloads whose images only apply builds or reads.
func (set manifestSet) withoutUploadedImages() manifestSet {
	set.services = slices.DeleteFunc(slices.Clone(set.services), func(s *manifestService) bool { return s.image != nil })
	set.jobs = slices.DeleteFunc(slices.Clone(set.jobs), func(j *manifestJob) bool { return j.program.image != nil })
	return set
}

// guardsCompose reports whether the set is a Compose file whose side effects the user has not accepted.
func (cmd *applyCmd) guardsCompose(set manifestSet) bool { return set.compose != nil && !cmd.Yes }

// preview has the control plane check req without storing it.
func (cmd *applyCmd) preview(c *invocation, cl *client, set manifestSet, req *fairleadv1.ApplyResourcesRequest) (*fairleadv1.ApplyResourcesResponse, error) {
	req.DryRun = true
	preview, err := cl.ApplyResources(c.ctx, req)
	if err == nil && req.GetPreview() != nil && preview.GetPreview() == nil { // it would deploy an application that never expires
		return nil, errNoPreviews
	}
	if err != nil || !cmd.guardsCompose(set) {
		return preview, applyError(err)
	}
	if name := set.changedSecret(preview); name != "" && len(set.compose.UnsetVariables) > 0 {
		return nil, errcode.New(errcode.Invalid, "set the variables, write ${NAME:-} for one that may be empty, or add --yes",
			"%s is not set, so the change to secret %s may empty a credential; nothing was changed",
			strings.Join(set.compose.UnsetVariables, " or "), name)
	}
	return preview, set.checkTakeover(c, cl, preview)
}

// apply uploads the programs, stores everything and then waits for the rollouts.
func (cmd *applyCmd) apply(c *invocation, cl *client, set manifestSet) error {
	req := set.request(cmd.acceptsUnsafe())
	// What is pruned may be serving in place of a new service, so it stays until the rollouts have succeeded.
	pruneLater := req.Prune && len(set.services) > 0
	uploadsAny := slices.ContainsFunc(set.programs(), func(s *manifestService) bool { return s.digest != "" || s.image != nil })
	needsCheck := cmd.guardsCompose(set) || set.asPreview() != nil
	if pruneLater || uploadsAny || needsCheck {
		if _, err := cmd.preview(c, cl, set, req); err != nil { // an invalid set must not even upload
			return err
		}
	}
	uploads := c.newUploader(cl)
	err := set.uploadPrograms(uploads, cmd.Force)
	if uploads.close(); err != nil {
		return err
	}
	if err := set.useImages(c, cl, false); err != nil {
		return err
	}
	if err := set.restartDependents(c, cl, req.GetForce()); err != nil {
		return err
	}
	req = set.request(req.GetForce())
	req.DryRun, req.DeferPrune = false, pruneLater
	ctx := c.ctx
	if cmd.FromBackup {
		fmt.Fprintln(c.env.Stderr, "Filling any empty volumes from the latest backup, which can take a while.")
		ctx = expectSlow(ctx)
	}
	resp, err := cl.ApplyResources(ctx, req)
	if err != nil {
		return applyError(err)
	}
	failed := set.printResults(c, cl, resp)
	op := cmd.operation("", "deploy", 0)
	op.follow, op.brief = !cmd.watching, set.isBrief(c)
	members := appliedMembers(req, resp)
	for i, s := range set.services {
		members[i].verification = s.verification()
	}
	if set.compose != nil && !req.GetPrune() {
		set.mentionOrphans(c, cl, members)
	}
	failed = cmp.Or(failed, c.followRelease(cl, op, members))
	failed = cmp.Or(failed, cmd.followAppliedMoves(c, cl, req, resp))
	failed = cmp.Or(failed, cmd.settleResults(c, cl, resp.GetResults()))
	if pruneLater = resp.GetPruneToken() != ""; pruneLater && failed != nil {
		fmt.Fprintln(c.env.Stderr, "Nothing was pruned, because a rollout did not succeed.")
	} else if pruneLater {
		failed = cmd.pruneRest(c, cl, req, resp)
	}
	if op.brief {
		cmd.printOutcome(c, cl, set, resp, failed)
	}
	return c.applyExitError(hasChanges(resp), failed)
}

func hasChanges(resp *fairleadv1.ApplyResourcesResponse) bool {
	isChange := func(r *fairleadv1.ResourceResult) bool {
		return r.GetAction() != fairleadv1.ResourceResult_ACTION_UNCHANGED
	}
	return slices.ContainsFunc(resp.GetResults(), isChange) ||
		slices.ContainsFunc(resp.GetJobs(), func(j *fairleadv1.DeployJobResponse) bool { return !j.GetUnchanged() }) ||
		slices.ContainsFunc(resp.GetDeploys(), func(d *fairleadv1.DeployResponse) bool { return !d.GetUnchanged() })
}

// printResults prints what a request has stored.
func (set manifestSet) printResults(c *invocation, cl *client, resp *fairleadv1.ApplyResourcesResponse) (failed error) {
	if set.isBrief(c) {
		set.printBriefResults(c, resp, false)
		return nil
	}
	isNew := map[string]bool{}
	for _, s := range set.services {
		isNew[s.Name] = s.isNew()
	}
	for _, r := range resp.GetResults() {
		if r.GetAction() == fairleadv1.ResourceResult_ACTION_UPDATED && set.deploys(r) && isNew[r.GetName()] {
			r.Action = fairleadv1.ResourceResult_ACTION_CREATED // the same request has deployed it just before
		}
		if r.GetAction() != fairleadv1.ResourceResult_ACTION_UNCHANGED || !set.deploys(r) {
			failed = cmp.Or(failed, changeFlags{}.print(c, r))
		}
	}
	for _, j := range resp.GetJobs() {
		failed = cmp.Or(failed, printDeployedJob(c, j))
	}
	for i, d := range resp.GetDeploys() {
		if d.GetMessage() != "" {
			fmt.Fprintf(c.env.Stderr, "%s: %s\n", set.services[i].Name, sanitize(d.GetMessage()))
		}
	}
	set.printAccess(c, cl, resp)
	return failed
}

// applyError is like apiError. What other commands confirm with --force, apply does with --yes.
func applyError(err error) error {
	err = apiError(err)
	if e, ok := errors.AsType[*errcode.Error](err); ok {
		e.Hint = strings.ReplaceAll(e.Hint, "--force", "--yes")
	}
	return err
}

// pruneRest completes the prune that a request has deferred. It does not while an earlier revision serves in
// place of one that the request deployed, because that revision may need what would be deleted.
func (cmd *applyCmd) pruneRest(c *invocation, cl *client, applied *fairleadv1.ApplyResourcesRequest, result *fairleadv1.ApplyResourcesResponse) error {
	for i, d := range applied.GetDeploys() {
		s, err := cl.GetStatus(c.ctx, &fairleadv1.GetStatusRequest{Service: d.GetService(), OmitInstances: true})
		if err != nil {
			return apiError(err)
		}
		r, deployed := s.GetRollout(), result.GetDeploys()[i]
		deploying := cmd.NoWait && (!deployed.GetUnchanged() || deployed.GetInProgress())
		switch phase := phaseOf(r); {
		case !deploying && (s.GetFailedRelease() != nil || phase == service.PhaseRollingBack),
			phase == service.PhaseRolledBack && r.GetGeneration() >= deployed.GetGeneration():
			fmt.Fprintf(c.env.Stderr, "Nothing was pruned, because the release of %s has failed or was aborted. See `fairlead status %[1]s`.\n", d.GetService())
			return exitError{ExitFailed}
		case deploying, isActive(r) && phase != service.PhaseWatching, s.GetPinned() && len(d.GetTraffic()) == 0:
			fmt.Fprintf(c.env.Stderr, "Nothing was pruned, because the release of %s is unfinished. Apply again once it has all traffic.\n", d.GetService())
			return exitIf(!cmd.NoWait && !cmd.watching, ExitInconclusive)
		}
	}
	resp, err := cl.ApplyResources(c.ctx, &fairleadv1.ApplyResourcesRequest{
		Set: applied.GetSet(), Prune: true, PruneToken: result.GetPruneToken(), Force: applied.GetForce(),
		Keep: append(apikind.Declared(applied), applied.GetKeep()...),
	})
	if err = applyError(err); errcode.HasReason(err, apikind.ReasonSetReapplied) {
		fmt.Fprintln(c.env.Stderr, "Nothing was pruned, because the set has been applied again.")
		return exitIf(!cmd.watching, ExitFailed)
	}
	for _, r := range resp.GetResults() {
		err = cmp.Or(err, changeFlags{}.print(c, r))
	}
	return cmp.Or(err, cmd.settleResults(c, cl, resp.GetResults()))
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

// hasOwnSplit reports whether the manifest asks for more than the default of all traffic to the latest revision.
func (s *manifestService) hasOwnSplit() bool {
	return len(s.Traffic) > 0 && !slices.Equal(s.Traffic, []service.Target{{Percent: 100}})
}

// verification is what --verify can do for a workload.
type verification uint8

const (
	awaitVerdict   verification = iota
	awaitReadiness              // it is a worker or a database, which has no requests by which to judge it
	cannotVerify                // it serves requests, but is not watched
)

func (s *manifestService) verification() verification {
	t := s.Template(s.digest)
	switch {
	case !t.HasMainPort():
		return awaitReadiness
	case s.isWatched():
		return awaitVerdict
	case t.EffectiveProtocol() == view.TCP:
		return awaitReadiness
	}
	return cannotVerify
}

// isWatched reports whether --verify has a verdict to wait for.
func (s *manifestService) isWatched() bool { return isWatched(s.Strategy, s.Template(s.digest)) }
