package cli

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

type getCmd struct {
	Name     string   `arg:"" optional:"" noun:"service" help:"Name of the service or job. Omit it to list all services."`
	ShowEnv  bool     `name:"show-env" help:"Show the values of environment variables."`
	Selector []string `short:"l" name:"selector" placeholder:"KEY=VALUE" help:"List only services with these labels. Also accepts KEY!=VALUE, KEY and !KEY."`
}

func (cmd *getCmd) Run(c *invocation, cl *client) error {
	if cmd.Name == "" {
		return c.listServices(cl, cmd.Selector)
	}
	if len(cmd.Selector) > 0 {
		return naming.Invalidf("omit one of them", "cannot combine a service name with --selector")
	}
	resp, err := cl.GetService(c.ctx, &fairleadv1.GetServiceRequest{Service: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	status, err := cl.GetStatus(c.ctx, &fairleadv1.GetStatusRequest{Service: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	s := c.settingsToShow(resp, status)
	if !cmd.ShowEnv {
		s = redactEnv(s)
	}
	if c.out.format == "yaml" {
		return c.exportService(s, status)
	}
	if !c.out.isTable() {
		return c.out.printProto(s)
	}
	sanitizeFields(s)
	c.out.printService(s)
	sanitizeFields(status)
	c.out.line("%-16s %s", "health", healthText(status.GetHealth()))
	return nil
}

// settingsToShow returns the settings of a service, and warns if the last ones requested do not serve. Those of
// a failed release are not shown, so that an export does not deploy it again.
func (inv *invocation) settingsToShow(resp *fairleadv1.GetServiceResponse, status *fairleadv1.GetStatusResponse) *fairleadv1.Service {
	s, r := resp.GetService(), status.GetRollout()
	warn := func(format string, args ...any) { fmt.Fprintf(inv.env.Stderr, "warning: "+format+"\n", args...) }
	switch last, failed := resp.GetLastSuccessful(), status.GetFailedRelease() != nil; {
	case last != nil && failed:
		warn("the last release of %s failed or was rolled back, so these are the settings from before it; see `fairlead status %[1]s`", s.GetService())
		return last
	case last != nil, failed:
		warn("these settings of %s are requested, but are not in effect; see `fairlead status %[1]s`", s.GetService())
	case phaseOf(r) == service.PhaseRollingBack, phaseOf(r) == service.PhaseProgressing:
		warn("the rollout of %s is unfinished, and %s serves with other settings", r.GetRevision(), r.GetBaseline())
	}
	return s
}

// exportService prints a manifest for s. Exposures and policies are stored apart from the service, so
// it adds their restrictions to the manifest, or warns if it cannot.
func (inv *invocation) exportService(s *fairleadv1.Service, status *fairleadv1.GetStatusResponse) error {
	switch alert.Reason(status.GetAccess().GetReason()) {
	case exposure.ReasonClusterLocal, exposure.ReasonDefaultDeny:
		s.ClusterLocal = true
	case exposure.ReasonCallerRestricted, exposure.ReasonCorrupt:
		fmt.Fprintf(inv.env.Stderr, "warning: the policy that restricts access to %s is not part of its manifest\n", s.GetService())
	}
	return manifest.Export(inv.out, s)
}

// redactEnv returns a copy of s with the values of environment variables redacted.
func redactEnv(s *fairleadv1.Service) *fairleadv1.Service {
	out := proto.CloneOf(s)
	for k := range out.GetTemplate().GetEnv() {
		out.Template.Env[k] = manifest.Redacted
	}
	return out
}

func (inv *invocation) listServices(cl *client, terms []string) error {
	selector, err := naming.ParseSelector(terms)
	if err != nil {
		return err
	}
	resp, err := cl.ListServices(inv.ctx, &fairleadv1.ListServicesRequest{})
	if err != nil {
		return apiError(err)
	}
	resp.Services = slices.DeleteFunc(resp.Services, func(s *fairleadv1.ServiceSummary) bool {
		return !selector.Matches(s.GetLabels())
	})
	return printMessage(inv.out, resp, func(m *fairleadv1.ListServicesResponse) {
		if len(m.GetServices()) == 0 && len(selector) > 0 {
			inv.out.line("No services match the selector.")
			return
		}
		if len(m.GetServices()) == 0 {
			inv.out.line("No services found. Create one with `fairlead deploy NAME -- COMMAND`.")
			return
		}
		var rows [][]string
		for _, s := range m.GetServices() {
			rows = append(rows, []string{
				s.GetService(), healthStateText(s.GetHealth()), orDash(s.GetRevision()), healthyCountText(s.GetHealth()),
				orDash(s.GetRollout()), orDash(s.GetSource()), urlText(s),
			})
		}
		inv.out.printTable("SERVICE HEALTH REVISION HEALTHY ROLLOUT SOURCE URL", rows)
	})
}

// printService prints a service's desired state.
func (p *printer) printService(s *fairleadv1.Service) {
	rows := append([][2]string{
		{service.WorkloadKind(s.GetTemplate().GetKind()).Noun(), s.GetService()},
		{"generation", fmt.Sprintf("%d, by %s at %s", s.GetGeneration(), orDash(s.GetUpdatedBy()), formatTime(s.GetUpdatedAt()))},
	}, manifest.Fields(s)...)
	if s.GetDeleted() {
		rows = append(rows, [2]string{"deleted", "deletion in progress"})
	}
	if s.GetPaused() {
		rows = append(rows, [2]string{"paused", "to resume: fairlead rollout resume " + s.GetService()})
	}
	for _, r := range rows {
		if r[1] != "" {
			p.line("%-16s %s", r[0], r[1])
		}
	}
}
