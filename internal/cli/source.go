package cli

import (
	"fmt"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// sourceDiffCmd checks that discovery matches the deployed, self-registered and static instances.
type sourceDiffCmd struct{}

// Run prints the differences between discovery's instances and those that the sources report. It
// exits with ExitFailed if there are any, or if a source could not be checked.
func (cmd *sourceDiffCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.DiffRuntime(c.ctx, &fairleadv1.DiffRuntimeRequest{})
	if err != nil {
		return apiError(err)
	}
	unchecked := slices.ContainsFunc(resp.GetSources(), func(s *fairleadv1.RuntimeSource) bool { return !s.GetReachable() })
	failed := unchecked || !resp.GetObserving() || len(resp.GetDifferences()) > 0
	return printOutcome(c.out, resp, exitIf(failed, ExitFailed), withPrinter(c.out, printSourceDiff))
}

// printSourceDiff prints how the instances that each source reports differ from the registered ones.
func printSourceDiff(p *printer, m *fairleadv1.DiffRuntimeResponse) {
	if !m.GetObserving() {
		p.line("No data yet: the control plane is still starting. Try again shortly.")
		return
	}
	printRows(p, "SOURCE NAME REPORTED REGISTERED LAG REACHABLE", m.GetSources(), func(s *fairleadv1.RuntimeSource) []string {
		lag := "unknown"
		if s.GetLag() != nil {
			lag = durationText(s.GetLag())
		}
		return []string{s.GetSource(), s.GetName(), fmt.Sprint(s.GetListed()), fmt.Sprint(s.GetRegistered()), lag, p.yesOrRedNo(s.GetReachable())}
	})
	if slices.ContainsFunc(m.GetSources(), func(s *fairleadv1.RuntimeSource) bool { return s.GetSource() == "orchestrator" }) {
		defer p.line("Sources that cannot be read and instances that are ignored are not compared. Run `fairlead get sources`.")
	}
	if len(m.GetDifferences()) == 0 {
		p.line("No differences found.")
		return
	}
	p.line("")
	printRows(p, "SOURCE NAME SERVICE INSTANCE DIFFERENCE IN-SOURCE IN-REGISTRY", m.GetDifferences(), func(d *fairleadv1.RuntimeDifference) []string {
		return []string{d.GetSource(), d.GetName(), d.GetService(), d.GetInstance(), d.GetKind(), d.GetSourceValue(), d.GetRegistryValue()}
	})
}
