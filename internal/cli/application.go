package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// applicationFlags place a service, pool or job in an application.
type applicationFlags struct {
	App       *string  `placeholder:"APP" help:"Application that the workload belongs to. Its name must then be APP-NAME. An empty value removes it."`
	DependsOn []string `placeholder:"NAME" help:"The application's workloads whose releases must succeed first. Replaces the list; an empty value clears it."`
}

// dependencies returns the list that results from the flags and the current one.
func (f applicationFlags) dependencies(current []string) []string {
	if f.DependsOn != nil || f.App != nil && *f.App == "" {
		return nonEmpty(f.DependsOn)
	}
	return current
}

// member is a service, pool or job of an application.
type member struct {
	name         string
	template     *pb.Template
	dependsOn    []string
	generation   int32
	job          *pb.Job                // nil for a service or pool
	service      *pb.GetServiceResponse // set only by [invocation.members]
	deployed     *pb.DeployResponse     // the change of a service or pool to wait for
	unchanged    bool                   // of a job
	verification verification
}

func jobMember(j *pb.Job) member {
	return member{name: j.GetName(), template: j.GetSpec().GetTemplate(), dependsOn: j.GetSpec().GetDependsOn(), generation: j.GetGeneration(), job: j}
}

// members returns the workloads of an application that the user may see.
func (inv *invocation) members(cl *client, application string) (all []member, _ error) {
	services, err := cl.ListServices(inv.ctx, &pb.ListServicesRequest{})
	jobs, jobsErr := cl.jobs.ListJobs(inv.ctx, &pb.ListJobsRequest{})
	if err := cmp.Or(err, jobsErr); err != nil {
		return nil, apiError(err)
	}
	for _, summary := range services.GetServices() {
		if summary.GetApplication() != application {
			continue
		}
		resp, err := inv.findService(cl, summary.GetService())
		if err != nil {
			return nil, err
		}
		if s := resp.GetService(); s != nil && !s.GetDeleted() {
			all = append(all, member{
				name: s.GetService(), template: s.GetTemplate(),
				dependsOn: s.GetDependsOn(), generation: s.GetGeneration(), service: resp,
			})
		}
	}
	for _, j := range jobs.GetJobs() {
		if j.GetSpec().GetTemplate().GetApplication() == application && !j.GetDeleting() {
			all = append(all, jobMember(j))
		}
	}
	return all, nil
}

func noMembersError(application string) error {
	return errcode.New(errcode.NotFound, "run `fairlead get` to list services", "application %q has no workloads that you can see", application)
}

// checkNameOrApp requires either a name or --app. others names the flags that need a name, and set says
// whether one was given.
func checkNameOrApp(name, application, others string, set bool) error {
	switch {
	case (name == "") == (application == ""):
		return naming.Invalidf("", "expected either a name or --app")
	case application != "" && set:
		return naming.Invalidf("name one workload instead", "cannot combine --app with %s", others)
	}
	return nil
}

// running returns m's template without the changes of a deploy that has not succeeded or has no traffic, as far as the API shows it.
func (m member) running() *pb.Template {
	return cmp.Or(m.service.GetServingTemplate(), m.service.GetLastSuccessful().GetTemplate(), m.job.GetLastSuccessfulTemplate(), m.template)
}

// programs identifies the image, source directory or executable that m runs, and the one that is requested.
func (m member) programs() []string {
	all := []string{deploymentCondition(m.job).GetDetails()[job.DetailProgram]}
	for _, t := range []*pb.Template{m.running(), m.template} {
		all = append(all, t.GetContainer().GetImage(), templatepb.TemplateFromProto(t).Program())
	}
	return nonEmpty(all)
}

// withProgram returns t with the program that a deploy changes from before to after. It returns nil if t has
// another kind of program, or the deploy asks for no new one.
func withProgram(t, before, after *pb.Template) *pb.Template {
	next, image := proto.CloneOf(t), after.GetContainer()
	switch {
	case image.GetImage() != "" && t.GetContainer().GetImage() != "":
		next.Container.Image, next.Container.Digest, next.Container.Blobs = image.GetImage(), image.GetDigest(), image.GetBlobs()
		if image.GetPullSecret() != before.GetContainer().GetPullSecret() {
			next.Container.PullSecret = image.GetPullSecret()
		}
	case after.GetSource() != before.GetSource() && after.GetSource() != "" && t.GetSource() != "":
		next.Source, next.SourceParts = after.GetSource(), after.GetSourceParts()
	case after.GetArtifact() != before.GetArtifact() && after.GetArtifact() != "" && t.GetArtifact() != "" && t.GetCommand()[0] == after.GetCommand()[0]:
		next.Artifact = after.GetArtifact()
	default:
		return nil
	}
	if next.GetMetadata() != nil {
		next.Metadata.Name = "" // a name belongs to one revision
	}
	return next
}

// withSiblings returns a request that has req, and gives its program to the application's other workloads that run
// the same one now. It also returns a note on them.
func (inv *invocation) withSiblings(cl *client, req *pb.DeployRequest, dryRun bool) (_ *pb.ApplyResourcesRequest, note string, _ error) {
	apply := &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{req}}
	all, err := inv.members(cl, req.GetTemplate().GetApplication())
	i := slices.IndexFunc(all, func(m member) bool { return m.name == req.GetService() })
	if i < 0 {
		return apply, "", err
	}
	self := all[i]
	var moved []string
	var users []imageUser
	for _, m := range slices.Delete(all, i, i+1) {
		t := withProgram(m.running(), self.running(), req.GetTemplate())
		switch s := cmp.Or(m.service.GetLastSuccessful(), m.service.GetService()); {
		case t == nil || !slices.ContainsFunc(m.programs(), func(p string) bool { return slices.Contains(self.programs(), p) }):
			continue
		case templatepb.TemplateFromProto(t).IsDatabase():
			note += m.name + " runs the same program, but is left as it is, because it may be a database.\n"
			continue
		case m.job != nil:
			spec := proto.CloneOf(m.job.GetSpec())
			spec.Template = t
			apply.Jobs = append(apply.Jobs, &pb.DeployJobRequest{Job: m.name, ExpectedGeneration: m.generation, Spec: spec})
			users = append(users, jobImageUser(apply.Jobs[len(apply.Jobs)-1], m.job))
		default:
			apply.Deploys = append(apply.Deploys, &pb.DeployRequest{
				Service: m.name, ExpectedGeneration: m.generation, Template: t, DependsOn: s.GetDependsOn(), Strategy: s.GetStrategy(),
				HostNames: s.GetHostNames(), Labels: s.GetLabels(), Annotations: s.GetAnnotations(),
			})
			users = append(users, serviceImageUser(apply.Deploys[len(apply.Deploys)-1], s))
		}
		moved = append(moved, m.name)
	}
	if len(moved) > 0 {
		note += "Also deploying what runs the same program: " + strings.Join(moved, ", ") + ". To leave that out, use --only.\n"
	}
	return apply, note, inv.useImages(cl, nil, dryRun, users...)
}

// deployTogether submits req with the workloads that share its program, and waits for all of them. handled is false
// if there are none.
func (cmd *deployCmd) deployTogether(c *invocation, cl *client, req *pb.DeployRequest, before *pb.Template, notice *strings.Builder) (handled bool, _ error) {
	if !cmd.includesSiblings(req) {
		return false, nil
	}
	apply, note, err := c.withSiblings(cl, req, false)
	if err == nil {
		err = cmd.addWorkers(c, cl, apply, before)
	}
	if notice.WriteString(note); err != nil || len(apply.GetDeploys())+len(apply.GetJobs()) == 1 {
		return err != nil, err
	}
	if apply.Resources, err = cmd.readinessChange(c, cl); err != nil {
		return true, err
	}
	resp, err := cl.ApplyResources(c.ctx, apply)
	if err = apiError(err); errcode.CodeOf(err) == errcode.Forbidden {
		fmt.Fprint(c.env.Stderr, note)
	}
	if err != nil {
		return true, err
	}
	fmt.Fprint(c.env.Stderr, notice.String())
	for i, d := range resp.GetDeploys() {
		if d.GetMessage() != "" {
			fmt.Fprintf(c.env.Stderr, "%s: %s\n", apply.GetDeploys()[i].GetService(), sanitize(d.GetMessage()))
		}
	}
	return true, c.applyExitError(true, c.followRelease(cl, cmd.operation("", "deploy", 0), appliedMembers(apply, resp)))
}

// includesSiblings reports whether req also gives its program to the application's workloads that run the same one.
func (cmd *deployCmd) includesSiblings(req *pb.DeployRequest) bool {
	t := templatepb.TemplateFromProto(req.GetTemplate())
	keepsImage := t.IsContainer() && cmd.Program.Image == nil
	return t.Application != "" && !cmd.Only && !cmd.NoTraffic && !keepsImage
}

// mentionSiblings points to `rollback --app` if other workloads run the program that a service leaves for target.
func (inv *invocation) mentionSiblings(cl *client, before *pb.Service, target string) {
	application, left := before.GetTemplate().GetApplication(), templatepb.TemplateFromProto(before.GetTemplate()).Program()
	if application == "" || left == "" {
		return
	}
	// Errors only cost the note.
	revisions, _ := cl.ListRevisions(inv.ctx, &pb.ListRevisionsRequest{Service: before.GetService()})
	if slices.ContainsFunc(revisions.GetRevisions(), func(r *pb.RevisionStatus) bool {
		return r.GetName() == target && strings.HasSuffix(r.GetImage(), left)
	}) {
		return
	}
	all, _ := inv.members(cl, application)
	var behind []string
	for _, m := range all {
		if templatepb.TemplateFromProto(m.template).Program() == left && m.name != before.GetService() {
			behind = append(behind, m.name)
		}
	}
	if len(behind) > 0 {
		fmt.Fprintf(inv.env.Stderr, "note: this leaves %s on the current program. To undo a whole release: fairlead rollback --app %s\n",
			strings.Join(behind, ", "), application)
	}
}

// rollBackApplication undoes the application's latest release, and waits for each workload.
func (cmd *rollbackCmd) rollBackApplication(c *invocation, cl *client) error {
	resp, err := cl.RollbackApplication(c.ctx, &pb.RollbackApplicationRequest{Application: cmd.App, DryRun: cmd.DryRun, OldSecrets: cmd.OldSecrets})
	if err != nil {
		return apiError(err)
	}
	moves := false
	for _, w := range resp.GetWorkloads() {
		moves = moves || w.GetKeptReason() == "" || w.GetKeptReason() == string(service.KeptCanceled)
	}
	failed := printMessage(c.out, resp, func(*pb.RollbackApplicationResponse) {
		for _, w := range resp.GetWorkloads() {
			c.out.line("%s %s", w.GetName(), rollbackText(w))
			printMessages(c.out, "warning: ", w.GetWarnings())
		}
	})
	if cmd.DryRun {
		fmt.Fprintln(c.env.Stderr, "Dry run: nothing was changed.")
		return failed
	}
	if !moves {
		return fmt.Errorf("nothing was rolled back; to undo the release before this one, run `fairlead rollback --app %s` again", cmd.App)
	}
	for _, w := range resp.GetWorkloads() {
		if w.GetGeneration() != 0 && !cmd.NoWait {
			failed = cmp.Or(failed, c.waitFor(cl, operation{service: w.GetName(), verb: "rollback", generation: w.GetGeneration(), wait: cmd.waitFlags}))
		}
	}
	return c.applyExitError(true, failed)
}

func rollbackText(w *pb.WorkloadRollback) string {
	switch w.GetKeptReason() {
	case "":
		text := "returns to " + cmp.Or(w.GetRevision(), "its previous template")
		if secrets := w.GetRenewedSecrets(); len(secrets) > 0 {
			text += ", " + renewalText(secrets)
		}
		return text
	case string(service.KeptSecretsOnly):
		return "is left as it is, because only the values of its secrets changed"
	case string(service.KeptReturned):
		return "already runs " + cmp.Or(w.GetRevision(), "its previous template")
	case string(service.KeptCanceled):
		return "keeps " + cmp.Or(w.GetRevision(), "its previous template") + ", and its deploy is canceled"
	case string(service.KeptMTLS):
		return "is left as it is, because its earlier version has no mutual TLS. To roll it back anyway: fairlead rollback " + w.GetName() + " --to REVISION"
	case string(service.KeptHoldsData):
		text := "is left as it is, because an earlier version may not be able to read its volume"
		if w.GetKind() != string(workload.JobWorkload) {
			text += ". To roll it back anyway: fairlead rollback " + w.GetName()
		}
		return text
	}
	return "is left as it is, because it has no earlier version. To remove it: fairlead delete " + w.GetName()
}

// deleteApplication deletes the application's workloads, dependents first.
func (cmd *deleteCmd) deleteApplication(c *invocation, cl *client) error {
	all, err := c.members(cl, cmd.App)
	if err != nil || len(all) == 0 {
		return cmp.Or(err, noMembersError(cmd.App))
	}
	if err := cmd.checkUnrouted(c, cl, all); err != nil {
		return err
	}
	for i, m := range slices.Backward(inReleaseOrder(all)) {
		one := deleteCmd{Name: m.name, Force: cmd.Force, waitFlags: cmd.waitFlags}
		if err := one.Run(c, cl); err != nil {
			return c.applyExitError(i < len(all)-1, err)
		}
	}
	fmt.Fprintf(c.env.Stderr, "The volumes, secrets and queues of application %s are kept.\n", cmd.App)
	noteKeptPreviews(c, cl, cmd.App)
	return c.requireWholeApplication(cl, cmd.App)
}

// requireWholeApplication ends a command with [ExitInconclusive] if the application may have workloads that the user cannot see.
func (inv *invocation) requireWholeApplication(cl *client, application string) error {
	user, err := cl.users.WhoAmI(inv.ctx, &pb.WhoAmIRequest{})
	if err != nil {
		return apiError(err)
	}
	var grants rbac.Grants
	for _, g := range user.GetGrants() {
		grants = append(grants, rbac.Grant{Role: rbac.Role(g.GetRole()), Services: g.GetServices(), Owners: g.GetOwners()})
	}
	if grants.Allow(rbac.ReadServices, rbac.Object{Name: application + "-*"}) {
		return nil
	}
	fmt.Fprintf(inv.env.Stderr, "Your scope does not cover %s-*, so any of its workloads that you cannot see are still running.\n", application)
	return exitError{ExitInconclusive}
}

// checkUnrouted refuses the deletion of an application before it begins, if the control plane would refuse a part of it.
func (cmd *deleteCmd) checkUnrouted(c *invocation, cl *client, all []member) error {
	for _, m := range all {
		if cmd.Force || m.job != nil {
			continue
		}
		status, err := cl.GetStatus(c.ctx, &pb.GetStatusRequest{Service: m.name, OmitInstances: true})
		if err != nil {
			return apiError(err)
		}
		for _, named := range status.GetNamedBy() {
			if named.GetReason() == "NamedByRoute" {
				return errcode.New(errcode.Invalid, "first change or delete the route; to delete the application anyway, add --force",
					"cannot delete %s: %s names it; nothing was changed", m.name, sanitize(named.GetDetails()["route"]))
			}
		}
	}
	return nil
}

// showApplication lists an application's workloads, and what delays or has stopped their releases.
func showApplication(c *invocation, cl *client, application string) error {
	all, err := c.members(cl, application)
	if err != nil || len(all) == 0 {
		return cmp.Or(err, noMembersError(application))
	}
	if err := listServices(c, cl, nil, application, false); err != nil || !c.out.isTable() {
		return err
	}
	if slices.ContainsFunc(all, func(m member) bool { return m.job != nil }) {
		c.out.line("")
		err = listJobsOf(c, cl, application)
	}
	separator := "\n"
	for _, m := range all {
		note := deploymentCondition(m.job).GetMessage()
		if m.job == nil {
			s, _ := cl.GetStatus(c.ctx, &pb.GetStatusRequest{Service: m.name, OmitInstances: true}) // only for the note
			note = cmp.Or(s.GetDeployment().GetHeld(), s.GetFailedRelease().GetError())
		}
		if note != "" {
			c.out.line("%s%s: %s", separator, m.name, sanitize(note))
			separator = ""
		}
	}
	return err
}
