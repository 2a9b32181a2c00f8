package cli

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type clusterInfoCmd struct{}

// Run prints the version, store and alerts of the connected replica, which need not be the leader.
func (cmd *clusterInfoCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.GetInfoRequest{}
	return callAndPrint(c, cl.admin.GetInfo, req, func(m *fairleadv1.GetInfoResponse) {
		c.out.line("version      %s", m.GetVersion())
		c.out.line("region       %s", orDash(m.GetRegion()))
		c.out.line("leader       %s", yesNo(m.GetLeading()))
		c.out.line("leader term  %s", orDash(m.GetEpoch()))
		c.out.line("store        %s, ID %s", m.GetStore(), m.GetIncarnation())
		c.out.line("durability   %s", m.GetGuarantee())
		c.out.line("gateway      %s", orDash(m.GetGatewayUrl()))
		for _, a := range m.GetAlerts() {
			c.out.line("%s        %s", c.out.colorize(red, "alert"), alertText(a))
		}
	})
}

func listProbers(c *invocation, cl *client) error {
	req := &fairleadv1.ListProbersRequest{}
	return callAndPrint(c, cl.ListProbers, req, func(m *fairleadv1.ListProbersResponse) {
		if !m.GetObserving() {
			c.out.line("No data yet: the control plane is still starting. Try again shortly.")
			return
		}
		printRows(c.out, "PROBER ZONE CONNECTED LAST-SEEN LAST-PROBE TARGETS CROSS-ZONE SUSPECT", m.GetProbers(), func(p *fairleadv1.ProberStatus) []string {
			suspect := "no"
			if p.GetSuspect() {
				suspect = "since " + formatTime(p.GetSuspectSince())
			}
			lastProbe := durationText(p.GetLastProbeAge())
			return []string{
				p.GetName(), p.GetZone(), yesNo(p.GetConnected()), durationText(p.GetLastSeenAge()), lastProbe,
				fmt.Sprint(p.GetTargets()), fmt.Sprint(p.GetCrossZoneTargets()), suspect,
			}
		})
		for _, p := range m.GetProbers() {
			switch {
			case p.GetSuspect():
				c.out.line("prober %s is suspect: %s; failures that it reports count only if another prober or a client confirms them",
					p.GetName(), p.GetSuspectReason())
			case p.GetExpired():
				c.out.line("prober %s is unreachable; its targets are reassigned to any remaining probers", p.GetName())
			}
		}
		printIfSet(c.out, "instances not probed: %d; all probers are at capacity, so start more probers", m.GetUnprobed())
	})
}

type clusterCmd struct {
	Install  installCmd     `cmd:"" help:"Install or upgrade Fairlead on a server over SSH, and make it the current context."`
	Info     clusterInfoCmd `cmd:"" help:"Show the leader, the store and cluster-wide alerts."`
	Console  consoleCmd     `cmd:"" help:"Open the web console, signed in."`
	Doctor   doctorCmd      `cmd:"" help:"Check connectivity, clocks, certificates, disk and runtime; exit 1 on failure."`
	Backup   backupCmd      `cmd:"" help:"Write an encrypted backup of the store, the keys, the uploaded programs and the volumes."`
	Restore  restoreCmd     `cmd:"" help:"Restore a backup while the control plane is stopped."`
	Confirm  confirmCmd     `cmd:"" help:"After a restore, open the tokens, public services and exclusive instances that wait."`
	Hosts    hostsCmd       `cmd:"" help:"Drain and retire hosts."`
	Gateways gatewaysCmd    `cmd:"" help:"Retire gateways."`
	Drill    drillCmd       `cmd:"" help:"Simulate an outage, or test the rebuild of health verdicts."`
	Audit    auditCmd       `cmd:"" help:"List and verify the audit log."`
	CA       caCmd          `cmd:"" name:"ca" help:"Show and rotate the certificate authority."`
	Tunnel   tunnelCmd      `cmd:"" hidden:"" help:"Connect standard input and output to the API's socket."`
}

type tokenCmd struct {
	Create tokenCreateCmd `cmd:"" help:"Create a single-use join token."`
}

type tokenCreateCmd struct {
	Role string        `required:"" placeholder:"ROLE" help:"Role that the token grants: host, gateway, prober, relay, agent or caller."`
	Name string        `placeholder:"NAME" help:"Allow joining only under this name. Default: any name."`
	TTL  time.Duration `default:"1h" placeholder:"DURATION" help:"Time until the token expires."`
}

func (cmd *tokenCreateCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.CreateTokenRequest{Role: cmd.Role, Name: cmd.Name, Ttl: durationpb.New(cmd.TTL)}
	return callAndPrint(c, cl.admin.CreateToken, req, func(m *fairleadv1.CreateTokenResponse) {
		c.out.line("%s", m.GetToken())
	})
}
