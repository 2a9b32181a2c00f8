package cli

import fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"

type infoCmd struct{}

// Run tells of the control that is asked, whether it leads or stands by.
func (cmd *infoCmd) Run(c *call, cl *client) error {
	req := &fairleadv1.GetInfoRequest{}
	return show(c, cl.admin.GetInfo, req, func(m *fairleadv1.GetInfoResponse) {
		c.out.line("version      %s", m.GetVersion())
		c.out.line("leads        %s", connected(m.GetLeading()))
		c.out.line("epoch        %s", orDash(m.GetEpoch()))
		c.out.line("store        %s, incarnation %s", m.GetStore(), m.GetIncarnation())
		c.out.line("guarantee    %s", m.GetGuarantee())
		c.out.line("gateway      %s", orDash(m.GetGatewayUrl()))
		for _, a := range m.GetAlerts() {
			c.out.line("%s        %s", c.out.paint(red, "alert"), alertText(a))
		}
	})
}
