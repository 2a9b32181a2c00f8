package cli

import (
	"cmp"
	"fmt"
	"net"
	neturl "net/url"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file holds the steps of apply that only a Compose file has, and what it prints in place of each object's result.

// isBrief reports whether apply prints a plan and results, rather than every object and step.
func (set manifestSet) isBrief(c *invocation) bool { return set.compose != nil && c.out.isTable() }

// printTranslation prints the manifests of a dry run, unless it prints the plan.
func (set manifestSet) printTranslation(c *invocation) error {
	if set.compose == nil || set.isBrief(c) {
		return nil
	}
	fmt.Fprintln(c.env.Stderr, "note: these manifests lack what apply takes from the images' VOLUME, HEALTHCHECK and EXPOSE")
	_, err := c.env.Stdout.Write(set.compose.Printable)
	return err
}

// printDeclaredPlan prints the plan of a dry run that cannot ask a control plane.
func (set manifestSet) printDeclaredPlan(c *invocation) {
	if set.isBrief(c) {
		printPlan(c.out, set.plan(nil))
		fmt.Fprintln(c.env.Stderr, "note: this lacks the volumes and ports that apply takes from the images")
	}
}

// dryRunCompose prints the plan, and returns the error with which apply would refuse it.
func (cmd *applyCmd) dryRunCompose(c *invocation, cl *client, set manifestSet, complete bool) error {
	if !complete {
		set.printDeclaredPlan(c)
		return errIncomplete
	}
	if err := set.withoutUploadedImages().useImages(c, cl, true); err != nil {
		return err
	}
	if err := set.restartDependents(c, cl, cmd.acceptsUnsafe()); err != nil {
		return err
	}
	resp, err := cmd.preview(c, cl, set, set.request(cmd.acceptsUnsafe()))
	if err != nil {
		return err
	}
	if set.isBrief(c) {
		set.noteUnbuiltImages(c.env.Stderr)
		set.printBriefResults(c, resp, true)
	} else {
		set.printDeployedAccess(c, resp)
	}
	fmt.Fprintln(c.env.Stderr, "Dry run: nothing was changed.")
	return nil
}

// restartDependents gives a new revision to each service that has `restart: true` for a dependency which changes.
// The set's images must have completed its requests.
func (set manifestSet) restartDependents(c *invocation, cl *client, force bool) error {
	follows := func(s *manifestService) bool { return len(set.compose.RestartsWith[s.Name]) > 0 && !s.isNew() }
	if set.compose == nil || !slices.ContainsFunc(set.services, follows) {
		return nil
	}
	req := set.request(force)
	req.DryRun = true
	preview, err := cl.ApplyResources(c.ctx, req)
	if err != nil {
		return applyError(err)
	}
	changes := map[string]bool{}
	for i, s := range set.services {
		changes[s.Name] = s.change(preview.GetDeploys()[i]) != planUnchanged
	}
	for i, j := range set.jobs {
		changes[j.Name] = j.change(preview, i) != planUnchanged
	}
	for _, s := range set.services {
		if slices.ContainsFunc(set.compose.RestartsWith[s.Name], func(name string) bool { return changes[name] }) {
			s.request.Force = true
		}
	}
	return nil
}

// printBriefResults prints the plan, and whatever else in resp the plan does not say.
func (set manifestSet) printBriefResults(c *invocation, resp *pb.ApplyResourcesResponse, dryRun bool) {
	printPlan(c.out, set.plan(resp))
	accessReasons := map[string]string{}
	for i, d := range resp.GetDeploys() {
		s := set.services[i]
		accessReasons[s.Name] = d.GetAccess().GetReason()
		isStopped := s.base.GetInstances() == 0 && s.base.GetAutoscaling() == nil
		if d.GetMessage() != "" && (!d.GetUnchanged() || isStopped) {
			fmt.Fprintf(c.env.Stderr, "%s: %s\n", s.Name, sanitize(d.GetMessage()))
		}
	}
	for _, r := range resp.GetResults() {
		isNewSecret := r.GetKind() == "Secret" && r.GetAction() == pb.ResourceResult_ACTION_CREATED
		if !set.deploys(r) && !isNewSecret && r.GetAction() != pb.ResourceResult_ACTION_UNCHANGED {
			printResult(c.out, r, dryRun)
			continue
		}
		for _, n := range r.GetNotes() {
			if n.GetReason() != accessReasons[r.GetName()] {
				fmt.Fprintf(c.env.Stderr, "%s: %s\n", r.GetName(), sanitize(n.GetMessage()))
			}
		}
	}
}

// printOutcome ends the output of a release. failed is the error that following it has returned.
func (cmd *applyCmd) printOutcome(c *invocation, cl *client, set manifestSet, resp *pb.ApplyResourcesResponse, failed error) {
	app := set.compose.Name
	if failed != nil {
		fmt.Fprintf(c.env.Stderr, "The release of %s has not succeeded. See `fairlead status --app %[1]s`.\n", app)
		return
	}
	counts := map[planChange]int{}
	for _, w := range set.plan(resp) {
		counts[w.change]++
	}
	var parts []string
	for _, change := range []planChange{planCreated, planUpdated, planUnchanged} {
		parts = append(parts, formatIfSet("%d "+string(change), counts[change]))
	}
	c.out.line("%s %s: %s.", app, cmd.outcomeText(c, cl, set, counts[planCreated]+counts[planUpdated] > 0), strings.Join(nonEmpty(parts), ", "))
	for _, s := range set.services {
		if s.request.GetClusterLocal() {
			continue
		}
		// The release may have opened the service. It has succeeded, so an error only costs the line.
		status, _ := cl.GetStatus(c.ctx, &pb.GetStatusRequest{Service: s.Name, OmitInstances: true})
		printIfSet(c.out, s.Name+": %s", sanitize(publicURL(status)))
	}
	printExpiry(c.out, resp.GetPreview())
}

// outcomeText says how far a release has come that has not failed.
func (cmd *applyCmd) outcomeText(c *invocation, cl *client, set manifestSet, changed bool) string {
	isUnfinished := func(s *manifestService) bool {
		r, _ := getRollout(c.ctx, cl, operation{service: s.Name})
		return isActive(r) && phaseOf(r) != service.PhaseWatching
	}
	switch {
	case cmd.NoWait:
		return "is submitted"
	case cmd.NoTraffic:
		return "is deployed without traffic"
	case slices.ContainsFunc(set.services, isUnfinished):
		return "is partly released"
	case changed:
		return "is released"
	}
	return "is up to date"
}

// publicURL returns the URL at which visitors reach a service, by its own domain if it has one. It is "" for a private one.
func publicURL(status *pb.GetStatusResponse) string {
	url, err := neturl.Parse(status.GetUrl())
	if err != nil || url.Scheme != "http" {
		return status.GetUrl()
	}
	for _, c := range status.GetCertificates() {
		if pending := c.GetDetails()["url"]; pending != "" {
			return pending + " (once its certificate is issued)"
		}
	}
	name, _, _ := strings.Cut(status.GetAccess().GetDetails()["public"], ",")
	if name == "" {
		return status.GetUrl()
	}
	host, path := naming.CutPath(strings.Replace(name, "*", "www", 1))
	if port := url.Port(); port != "" {
		host = net.JoinHostPort(host, port)
	}
	url.Host, url.Path = host, cmp.Or(path, "/")
	return url.String()
}
