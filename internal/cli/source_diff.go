package cli

import (
	"fmt"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type sourceDiffCmd struct{}

// Run exits with ExitFailed if a source differs from the registry or cannot be compared.
func (cmd *sourceDiffCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.DiffRuntime(c.ctx, connect.NewRequest(&fairleadv1.DiffRuntimeRequest{}))
	if err != nil {
		return apiError(err)
	}
	if err := printMessage(c.out, resp.Msg, c.out.printSourceDiff); err != nil {
		return err
	}
	if !resp.Msg.GetObserving() || len(resp.Msg.GetDifferences()) > 0 {
		return exitError{ExitFailed}
	}
	for _, s := range resp.Msg.GetSources() {
		if !s.GetReachable() {
			return exitError{ExitFailed}
		}
	}
	return nil
}

func (p *printer) printSourceDiff(m *fairleadv1.DiffRuntimeResponse) {
	if !m.GetObserving() {
		p.line("No data yet: the control plane is still starting. Try again shortly.")
		return
	}
	var rows [][]string
	for _, s := range m.GetSources() {
		lag := "unknown"
		if s.GetLag() != nil {
			lag = durationText(s.GetLag())
		}
		rows = append(rows, []string{s.GetSource(), s.GetName(), fmt.Sprint(s.GetListed()), fmt.Sprint(s.GetRegistered()), lag, p.yesOrRedNo(s.GetReachable())})
	}
	p.printTable("SOURCE NAME LISTED REGISTERED LAG REACHABLE", rows)
	if len(m.GetDifferences()) == 0 {
		p.line("No differences found.")
		return
	}
	p.line("")
	rows = nil
	for _, d := range m.GetDifferences() {
		rows = append(rows, []string{d.GetSource(), d.GetName(), d.GetService(), d.GetInstance(), d.GetKind(), d.GetSourceValue(), d.GetRegistryValue()})
	}
	p.printTable("SOURCE NAME SERVICE INSTANCE DIFFERENCE IN-SOURCE IN-REGISTRY", rows)
}
