package cli

import (
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type confirmCmd struct {
	Names bool `help:"Also let users with a scope add host names and TCP ports, as for previews. First add again those that were lost with the restore."`
}

// Run opens what a restore has kept closed.
func (cmd *confirmCmd) Run(c *invocation, cl *client) error {
	m, err := cl.backups.ConfirmRestore(c.ctx, &fairleadv1.ConfirmRestoreRequest{Names: cmd.Names})
	if err != nil {
		return apiError(err)
	}
	err = printMessage(c.out, m, func(m *fairleadv1.ConfirmRestoreResponse) {
		w := m.GetOpened()
		opened := backupfile.Waiting{Tokens: w.GetTokens(), Services: w.GetServices(), Exclusive: w.GetExclusive()}.String()
		printIfSet(c.out, "Confirmed. This no longer waits: %s.", opened)
		if cmd.Names {
			c.out.line("Users with a scope can now add host names and TCP ports.")
		} else if opened == "" {
			c.out.line("Nothing waits for a confirmation.")
		}
	})
	if pending := m.GetPendingGateways(); err == nil && len(pending) > 0 {
		return errcode.New(errcode.Unavailable, "they follow when they reconnect; run `fairlead get gateways`",
			"these gateways do not serve the opened services yet: %s", strings.Join(pending, ", "))
	}
	return err
}

func restoredAccessProto(s backupfile.Summary) *fairleadv1.RestoredAccess {
	if len(s.Kept) == 0 && s.Waiting.String() == "" {
		return nil
	}
	m := &fairleadv1.RestoredAccess{
		Waiting: &fairleadv1.AccessHold{Tokens: s.Waiting.Tokens, Services: s.Waiting.Services, Exclusive: s.Waiting.Exclusive},
	}
	for _, r := range s.Kept {
		m.Kept = append(m.Kept, &fairleadv1.KeptRestriction{Object: r.Object, Effect: r.Effect})
	}
	return m
}

// printRestoredAccess says where a restored region is stricter than its backup.
func printRestoredAccess(c *invocation, s backupfile.Summary) {
	if len(s.Kept) > 0 {
		c.out.line("These later changes are kept, because they are stricter than the backup:")
	}
	for _, r := range s.Kept {
		c.out.line("  %s %s", r.Object, r.Effect)
	}
	waiting := s.Waiting.String()
	if waiting == "" {
		return
	}
	c.out.line("This waits for your confirmation, because no surviving record shows that it is still safe: %s.", waiting)
	if s.Waiting.Exclusive {
		c.out.line("Gateways that kept their routes continue to serve. Shut down any unreachable host that joined after the backup.")
	}
	c.out.line("Once the control plane runs, repeat any restriction that you made after the backup, and then run: fairlead cluster confirm")
}
