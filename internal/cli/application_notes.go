package cli

import (
	"fmt"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
)

// This file tells the user about the workloads of an application that a command leaves as they are. The command has
// succeeded, so an error only costs the note.

// mentionOrphans names the workloads of a Compose application that its file does not have, as after a renaming.
func (set manifestSet) mentionOrphans(c *invocation, cl *client, applied []member) {
	var orphans []string
	add := func(name, application string) {
		if application == set.compose.Name && !slices.ContainsFunc(applied, func(m member) bool { return m.name == name }) {
			orphans = append(orphans, name)
		}
	}
	services, _ := cl.ListServices(c.ctx, &pb.ListServicesRequest{})
	for _, s := range services.GetServices() {
		add(s.GetService(), s.GetApplication())
	}
	jobs, _ := cl.jobs.ListJobs(c.ctx, &pb.ListJobsRequest{})
	for _, j := range jobs.GetJobs() {
		add(j.GetName(), j.GetSpec().GetTemplate().GetApplication())
	}
	if len(orphans) > 0 {
		fmt.Fprintf(c.env.Stderr, "note: the application also has %s, which this apply leaves running, with any data. "+
			"To delete what the file no longer has, add --prune.\n", strings.Join(orphans, ", "))
	}
}

// mentionStragglers names the workloads that still run the program from which a service's traffic has moved.
// before is the service as it was until then.
func (inv *invocation) mentionStragglers(cl *client, before *pb.GetServiceResponse) {
	program := func(m member) string { return templatepb.TemplateFromProto(m.running()).Program() }
	old := member{name: before.GetService().GetService(), template: before.GetService().GetTemplate(), service: before}
	if old.template.GetApplication() == "" || program(old) == "" {
		return
	}
	all, _ := inv.members(cl, old.template.GetApplication())
	var behind []string
	for _, m := range all {
		if program(m) == program(old) {
			behind = append(behind, m.name)
		}
	}
	if len(behind) > 0 && !slices.Contains(behind, old.name) {
		fmt.Fprintf(inv.env.Stderr, "note: this leaves %s on the program that %s ran. To release them together, use `fairlead deploy` or `fairlead apply`.\n",
			strings.Join(behind, ", "), old.name)
	}
}
