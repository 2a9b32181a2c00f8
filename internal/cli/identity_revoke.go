package cli

import (
	"cmp"
	"fmt"
	"strings"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

type identityRevokeCmd struct {
	Name   string `arg:"" help:"ROLE/NAME, where ROLE is host, gateway, service, operator, prober, relay, agent or caller (the default)."`
	Reason string `name:"reason" placeholder:"TEXT" help:"Reason to record with the revocation."`
}

func (cmd *identityRevokeCmd) Run(c *invocation, cl *client) error {
	m := &fairleadv1.RevokeIdentityRequest{Name: cmd.Name, Reason: cmd.Reason}
	if role, name, ok := strings.Cut(cmd.Name, "/"); ok {
		m.Role, m.Name = role, name
	}
	resp, err := cl.identity.RevokeIdentity(c.ctx, connect.NewRequest(m))
	if err != nil {
		return apiError(err)
	}
	if !c.out.isTable() {
		return c.out.printValue(map[string]any{"identity": resp.Msg.GetIdentity(), "revoked": true})
	}
	c.out.line("%s is revoked. The name cannot be used again.", resp.Msg.GetIdentity())
	switch identity.Role(m.GetRole()) {
	case identity.Host:
		c.out.line("Stop its processes, then run `fairlead hosts retire %s`. "+
			"Exclusive instances are not replaced until then.", m.GetName())
	case identity.Gateway:
		c.out.line("To remove it from the cluster, run `fairlead gateways retire %s`.", m.GetName())
	case identity.Operator:
		c.out.line("The local socket still works, and the control plane keeps a valid credential in its data directory.")
	default:
		c.out.line("It can still connect to instances whose addresses it has cached.")
	}
	return nil
}

type identityListCmd struct{}

func (cmd *identityListCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListIdentitiesRequest{}
	return show(c, cl.identity.ListIdentities, req, func(m *fairleadv1.ListIdentitiesResponse) {
		if len(m.GetIdentities()) == 0 {
			c.out.line("No identities have been issued or revoked.")
			return
		}
		var rows [][]string
		for _, x := range m.GetIdentities() {
			state := "issued"
			if x.GetIssueCount() > 1 {
				state = fmt.Sprintf("issued %d times", x.GetIssueCount())
			}
			if x.GetRevoked() != nil {
				state = "revoked " + formatTimeToMinute(x.GetRevoked()) + " by " + cmp.Or(x.GetRevokedBy(), "unknown")
				if x.GetReason() != "" {
					state += ": " + x.GetReason()
				}
			}
			rows = append(rows, []string{x.GetRole() + "/" + x.GetName(), formatTimeToMinute(x.GetIssued()), cmp.Or(x.GetIssuedBy(), "-"), state})
		}
		c.out.printTable("IDENTITY ISSUED ISSUED-BY STATE", rows)
	})
}
