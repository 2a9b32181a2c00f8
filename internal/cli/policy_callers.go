package cli

import (
	"fmt"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type policyAllowCmd struct {
	Name    string   `arg:"" noun:"service" help:"Name of the service."`
	Callers []string `arg:"" name:"caller" help:"ROLE/NAME, ROLE/*, agent/NAME/WORKLOAD, or '*' for everyone."`
	Force   bool     `name:"force" help:"Apply the change even if gateways then stop serving a public service."`
}

func (cmd *policyAllowCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.AllowCallers(c.ctx, &fairleadv1.AllowCallersRequest{Service: cmd.Name, Callers: cmd.Callers, Force: cmd.Force})
	if err != nil {
		return apiError(err)
	}
	if !c.out.isTable() {
		return c.out.printProto(resp)
	}
	c.out.line("%s allows %s", cmd.Name, strings.Join(resp.GetAllowedCallers(), ", "))
	return nil
}

type policyDefaultCmd struct {
	Mode  string `arg:"" optional:"" help:"allow, report or deny. Omit it to show the mode and the callers that deny rejects."`
	Force bool   `name:"force" help:"Switch to deny even if that rejects callers."`
}

func (cmd *policyDefaultCmd) Run(c *invocation, cl *client) error {
	var refusal error
	if cmd.Mode != "" {
		if _, err := cl.SetDefaultAccess(c.ctx, &fairleadv1.SetDefaultAccessRequest{Mode: cmd.Mode, Force: cmd.Force}); err != nil {
			if refusal = apiError(err); errcode.CodeOf(refusal) != errcode.Conflict {
				return refusal
			}
		}
	}
	resp, err := cl.GetDefaultAccess(c.ctx, &fairleadv1.GetDefaultAccessRequest{})
	if err != nil {
		return apiError(err)
	}
	if c.out.isTable() {
		printDefaultAccess(c.out, resp)
	} else if err := c.out.printProto(resp); err != nil {
		return err
	}
	if cmd.Mode == string(authz.Deny) && refusal == nil {
		fmt.Fprintln(c.env.Stderr, "note: public services stay public at the gateways, and /metrics names services "+
			"unless you use --metrics-token-file; see docs/howto/default-deny.md")
	}
	return refusal
}

// modeEffects describes what each mode means for a service that lists no callers.
var modeEffects = map[authz.Mode]string{
	authz.Allow:  "every workload may resolve a service that lists no callers",
	authz.Report: "every workload may resolve a service that lists no callers, and is recorded",
	authz.Deny:   "no workload may resolve a service that lists no callers",
}

func printDefaultAccess(p *printer, m *fairleadv1.GetDefaultAccessResponse) {
	sanitizeFields(m)
	mode := authz.Mode(m.GetMode())
	p.line("default: %s (%s)", mode, modeEffects[mode])
	if mode == authz.Allow {
		return
	}
	verb := "would be"
	if mode == authz.Deny {
		verb = "are"
	}
	if m.GetTruncated() {
		p.line("Some callers are missing, because there were too many to record.")
	}
	if len(m.GetServices()) == 0 {
		p.line("No callers seen since %s %s denied.", formatTime(m.GetObservedSince()), verb)
		return
	}
	p.line("\nThese callers, seen since %s, %s denied:", formatTime(m.GetObservedSince()), verb)
	var rows [][]string
	var commands, anonymous []string
	for _, s := range m.GetServices() {
		if s.GetExpose() != "" {
			commands = append(commands, "fairlead expose "+s.GetService()+" --visibility "+s.GetExpose())
		}
		if len(s.GetAllow()) > 0 {
			commands = append(commands, "fairlead policy allow "+s.GetService()+" "+strings.Join(s.GetAllow(), " "))
		}
		for _, c := range s.GetCallers() {
			name := c.GetCaller()
			if authz.ParseCaller(name).Role == "gateway" {
				name += " (clients of its internal listener)"
			} else if c.GetAnonymous() {
				name += " (clients without an identity)"
				anonymous = append(anonymous, s.GetService())
			}
			rows = append(rows, []string{name, s.GetService(), formatTime(c.GetLastSeen())})
		}
	}
	p.printTable("CALLER SERVICE LAST-SEEN", rows)
	if len(commands) > 0 {
		p.line("\nTo allow them, except DNS and xDS clients without an identity:\n  %s", strings.Join(commands, "\n  "))
	}
	if len(anonymous) > 0 {
		p.line("\nWarning: clients without an identity looked up %s. Anyone who can reach a DNS or xDS\n"+
			"listener can do that, so check that they are real callers. Any list of callers denies them, even in\n"+
			"report mode. Give them an identity if you can: the only alternative is to allow '*', which opens\n"+
			"the service to everyone. See docs/howto/default-deny.md.", strings.Join(slices.Compact(anonymous), ", "))
	}
}
