package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file prints what a Compose file becomes: one line for each of its services.

// planChange is what an apply does to a workload.
type planChange string

const (
	planUnknown   planChange = "-" // there is no control plane to ask
	planCreated   planChange = "created"
	planUpdated   planChange = "updated"
	planUnchanged planChange = "unchanged"
)

// plannedWorkload is a line of the plan.
type plannedWorkload struct {
	name     string
	change   planChange
	template workload.Template
	schedule string
	access   string
}

// plan describes the workloads of a Compose file, given the response to its request. That may be of a dry run, or nil.
func (set manifestSet) plan(resp *pb.ApplyResourcesResponse) (plan []plannedWorkload) {
	for i, s := range set.services {
		w := plannedWorkload{name: s.Name, change: planUnknown, template: s.Template(s.digest), access: set.declaredAccess(s)}
		if resp != nil {
			d := resp.GetDeploys()[i]
			w.change, w.template = s.change(d), templatepb.TemplateFromProto(s.request.GetTemplate())
			if w.change == planUnchanged && changesObject(resp, serviceKind.GetName(), s.Name) {
				w.change = planUpdated
			}
			// The control plane knows new host names only once the release has given them to the gateways.
			if isPlainlyPublic := d.GetAccess().GetReason() == string(exposure.ReasonPublic); !isPlainlyPublic {
				w.access = accessSummary(d.GetAccess())
			}
		}
		w.access = set.shortenCallers(w.access) + set.keptRestriction(s)
		plan = append(plan, w)
	}
	for i, j := range set.jobs {
		w := plannedWorkload{name: j.Name, change: planUnknown, template: j.Template(j.program.digest), access: "-"}
		if resp != nil {
			spec := j.request.GetSpec()
			w.change, w.template, w.schedule = j.change(resp, i), templatepb.TemplateFromProto(spec.GetTemplate()), spec.GetSchedule().GetCron()
		}
		w.template.Kind = workload.JobWorkload
		plan = append(plan, w)
	}
	slices.SortFunc(plan, func(a, b plannedWorkload) int { return cmp.Compare(a.name, b.name) })
	return plan
}

func (s *manifestService) isNew() bool { return s.base == nil || s.base.GetDeleted() }

// change leaves out the service's settings, which are applied separately.
func (s *manifestService) change(result *pb.DeployResponse) planChange {
	switch {
	case s.isNew():
		return planCreated
	case result.GetUnchanged():
		return planUnchanged
	}
	return planUpdated
}

func changesObject(resp *pb.ApplyResourcesResponse, kind, name string) bool {
	return slices.ContainsFunc(resp.GetResults(), func(r *pb.ResourceResult) bool {
		return r.GetKind() == kind && r.GetName() == name && r.GetAction() != pb.ResourceResult_ACTION_UNCHANGED
	})
}

// change is for the job at index i of the request. The response to a dry run has no jobs.
func (j *manifestJob) change(resp *pb.ApplyResourcesResponse, i int) planChange {
	unchanged := false
	switch isDryRun := len(resp.GetJobs()) == 0; {
	case j.base == nil:
		return planCreated
	case isDryRun:
		changesSecret := func(s *pb.SecretRef) bool { return changesObject(resp, "Secret", s.GetName()) }
		secrets := j.request.GetSpec().GetTemplate().GetSecrets()
		unchanged = len(manifest.DiffJob(j.base, j.request, true)) == 0 && !slices.ContainsFunc(secrets, changesSecret)
	default:
		unchanged = resp.GetJobs()[i].GetUnchanged()
	}
	if unchanged {
		return planUnchanged
	}
	return planUpdated
}

// declaredAccess stands in for the control plane's summary of who can reach s.
func (set manifestSet) declaredAccess(s *manifestService) string {
	switch {
	case s.Template("").Kind == workload.PoolWorkload:
		return "private"
	case s.Visibility == service.ClusterLocal:
		var callers []string
		for _, r := range set.resources {
			if r.GetName() == s.Name {
				callers = r.GetService().GetPolicy().GetAllowedCallers()
			}
		}
		return "private" + formatIfSet(callersLabel+"%s", strings.Join(callers, ", "))
	}
	if len(s.HostNames) == 0 {
		return "public, without a host name yet"
	}
	return "public, as " + strings.Join(s.HostNames, ", ")
}

const callersLabel = "; callers: "

// shortenCallers abbreviates the list of callers in a summary of access.
func (set manifestSet) shortenCallers(summary string) string {
	reach, list, restricted := strings.Cut(summary, callersLabel)
	if !restricted {
		return summary
	}
	inFile := map[string]bool{}
	for _, s := range set.programs() {
		inFile["service/"+s.Name] = true
	}
	var members, others []string
	for caller := range strings.SplitSeq(list, ", ") {
		if inFile[caller] {
			members = append(members, strings.TrimPrefix(caller, "service/"))
		} else {
			others = append(others, caller)
		}
	}
	if len(members) == len(inFile) {
		members = []string{"the application"}
	}
	return reach + callersLabel + strings.Join(append(members, others...), ", ")
}

func printPlan(p *printer, plan []plannedWorkload) {
	printRows(p, "SERVICE CHANGE KIND PORTS VOLUMES ACCESS", plan, func(w plannedWorkload) []string {
		access := w.access
		if w.template.BlockOutbound {
			access = strings.TrimPrefix(access+"; outbound blocked", "-; ")
		}
		kind := w.template.Kind.Noun() + formatIfSet(" (%s)", w.schedule)
		return []string{w.name, string(w.change), sanitize(kind), portsText(w.template), orDash(strings.Join(w.template.VolumeNames(), ",")), sanitize(access)}
	})
}

// portsText returns the main port with its protocol, and the further ports that are known to be called.
func portsText(t workload.Template) string {
	switch {
	case !t.HasPort():
		return "-"
	case !t.HasMainPort():
		return "any"
	}
	ports := []string{fmt.Sprint(cmp.Or(formatIfSet("%d", t.Container.Port), "auto"), "/", t.EffectiveProtocol())}
	for _, port := range t.FurtherPorts {
		ports = append(ports, fmt.Sprint(port))
	}
	return strings.Join(ports, ",")
}
