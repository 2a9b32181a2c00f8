package cli

import (
	"fmt"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type policyFailoverCmd struct {
	Name            string   `arg:"" noun:"service" help:"Name of the service. It need not run in this region."`
	Regions         []string `name:"regions" required:"" xor:"mode" placeholder:"REGION" help:"Other regions that serve the service, in order of preference."`
	MaxSpillPercent *int32   `name:"max-spill-percent" placeholder:"N" help:"Largest share of requests that may leave this region because instances are unhealthy. Default: the current limit, or 100."`
	Off             bool     `name:"off" required:"" xor:"mode" help:"Keep all requests in this region."`
}

func (cmd *policyFailoverCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.SetFailoverRequest{Service: cmd.Name}
	if !cmd.Off {
		req.Failover = &fairleadv1.FailoverPolicy{Regions: cmd.Regions, MaxSpillPercent: cmd.MaxSpillPercent}
		if cmd.MaxSpillPercent == nil {
			current, err := cl.GetPolicy(c.ctx, &fairleadv1.GetPolicyRequest{Service: cmd.Name})
			if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
				return apiError(err)
			}
			if err == nil && current.GetPolicy().GetFailover() != nil {
				req.Failover.MaxSpillPercent = current.GetPolicy().GetFailover().MaxSpillPercent
			}
		}
	} else if cmd.MaxSpillPercent != nil {
		return errcode.New(errcode.Invalid, "omit one of them", "cannot use --max-spill-percent with --off")
	}
	return callAndPrint(c, cl.SetFailover, req, func(m *fairleadv1.SetFailoverResponse) {
		if cmd.Off {
			c.out.line("Failover is off for %s.", cmd.Name)
			return
		}
		c.out.line("Failover is on for %s.", cmd.Name)
		for _, line := range m.GetRegions() {
			c.out.line("  %s", line.GetMessage())
		}
	})
}

// printRegionShares prints the lines of `resolve` on the division of requests between regions.
func (p *printer) printRegionShares(m *fairleadv1.ResolveResponse) {
	for _, s := range m.GetRegionShares() {
		r := s.GetRegion()
		cause := fmt.Sprintf("%d%% healthy", r.GetHealthyPercent())
		if admit := r.GetAdmitPercent(); admit == 0 {
			cause += ", evacuated"
		} else if admit < 100 {
			cause += fmt.Sprintf(", admits %d%%", admit)
		}
		p.line("failover  %.0f%% to %s (%s)", 100*s.GetShare(), r.GetName(), cause)
	}
	if len(m.GetRegionShares()) > 0 && len(m.GetFailoverGateways()) == 0 {
		p.line("warning   clients that call instances directly do not fail over; see `fairlead explain %s`", m.GetService())
	}
}
