package cli

import fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"

type clusterInfoCmd struct{}

// Run describes the replica that it connects to, which may be a standby.
func (cmd *clusterInfoCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.GetInfoRequest{}
	return show(c, cl.admin.GetInfo, req, func(m *fairleadv1.GetInfoResponse) {
		c.out.line("version      %s", m.GetVersion())
		c.out.line("leader       %s", yesNo(m.GetLeading()))
		c.out.line("epoch        %s", orDash(m.GetEpoch()))
		c.out.line("store        %s, incarnation %s", m.GetStore(), m.GetIncarnation())
		c.out.line("guarantee    %s", m.GetGuarantee())
		c.out.line("gateway      %s", orDash(m.GetGatewayUrl()))
		for _, a := range m.GetAlerts() {
			c.out.line("%s        %s", c.out.colorize(red, "alert"), alertText(a))
		}
	})
}
