package cli

import (
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type peerCmd struct {
	Token  peerTokenCmd  `cmd:"" help:"Create a single-use token with which another region can peer with this one."`
	Add    peerAddCmd    `cmd:"" help:"Peer with the region that created a token."`
	List   peerListCmd   `cmd:"" default:"1" help:"List peers and the age of their state."`
	Remove peerRemoveCmd `cmd:"" help:"Stop trusting a peer, and delete its views and the exports to it."`

	Diff      peerDiffCmd      `cmd:"" help:"List the exports, policies and evacuations that differ from a peer's; exit 1 if there are any."`
	Reconcile peerReconcileCmd `cmd:"" help:"Resolve a difference by choosing the local or the peer's value."`
}

type peerTokenCmd struct {
	Region  string        `arg:"" help:"Region that may use the token."`
	TTL     time.Duration `name:"ttl" default:"1h" placeholder:"DURATION" help:"Time until the token expires. Default: ${default}."`
	Address []string      `name:"address" placeholder:"HOST:PORT" help:"Addresses at which that region reaches this API, if they differ from the advertised ones."`
}

func (cmd *peerTokenCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.CreatePeerTokenRequest{Name: cmd.Region, Ttl: durationpb.New(cmd.TTL), Addresses: cmd.Address}
	return callAndPrint(c, cl.peering.CreatePeerToken, req, func(m *fairleadv1.CreatePeerTokenResponse) {
		c.out.line("%s", m.GetToken())
	})
}

type peerAddCmd struct {
	Region    string   `arg:"" help:"Region that created the token."`
	TokenFile string   `name:"token-file" placeholder:"FILE" help:"File containing the token, or - for standard input. Not needed to change the --address of a peer."`
	Address   []string `name:"address" placeholder:"HOST:PORT" help:"Addresses at which this region reaches the peer's API, if they differ from the advertised ones."`
	Advertise []string `name:"advertise" placeholder:"HOST:PORT" help:"Addresses at which the new peer reaches this API, if they differ from the advertised ones."`
}

func (cmd *peerAddCmd) Run(c *invocation, cl *client) error {
	if cmd.TokenFile == "" && (len(cmd.Address) == 0 || len(cmd.Advertise) > 0) {
		return errcode.New(errcode.Invalid, "create the token in region "+cmd.Region+" with: fairlead peer token REGION", "--token-file is required")
	}
	token, err := readFlagFile("--token-file", cmd.TokenFile, c.env.Stdin)
	if err != nil {
		return err
	}
	req := &fairleadv1.AddPeerRequest{Name: cmd.Region, Token: strings.TrimSpace(string(token)), Addresses: cmd.Address, Advertise: cmd.Advertise}
	return callAndPrint(c, cl.peering.AddPeer, req, func(m *fairleadv1.AddPeerResponse) {
		c.out.line("Peer %s %s.", cmd.Region, m.GetResult())
		if m.GetPeer().GetState() != "connected" {
			c.out.line("warning: its updates are not arriving yet. Run `fairlead peer list`.")
		}
	})
}

type peerListCmd struct{}

func (*peerListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.peering.ListPeers, &fairleadv1.ListPeersRequest{}, func(m *fairleadv1.ListPeersResponse) {
		if len(m.GetPeers()) == 0 {
			c.out.line("This cluster has no peers. To add one, run `fairlead peer token REGION`.")
			return
		}
		var rows [][]string
		for _, p := range m.GetPeers() {
			rows = append(rows, []string{
				p.GetName(), p.GetState(), durationText(p.GetAge()), fmt.Sprint(len(p.GetImportedServices())),
				fmt.Sprint(len(p.GetExportedServices())), fmt.Sprint(len(p.GetGateways())), strings.Join(p.GetAddresses(), ","), orDash(p.GetLastError()),
			})
		}
		c.out.printTable("REGION STATE AGE IMPORTS EXPORTS GATEWAYS ADDRESSES LAST-ERROR", rows)
	})
}

type peerRemoveCmd struct {
	Region string `arg:"" help:"Name of the peer."`
}

func (cmd *peerRemoveCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.peering.RemovePeer, &fairleadv1.RemovePeerRequest{Name: cmd.Region}, func(m *fairleadv1.RemovePeerResponse) {
		c.out.line("Removed peer %s.", cmd.Region)
		if services := m.GetUnexportedServices(); len(services) > 0 {
			c.out.line("No longer exported to it: %s.", strings.Join(services, ", "))
		}
	})
}

type exportCmd struct {
	Name        string   `arg:"" optional:"" noun:"service" help:"Name of the service. Omit it to list exports."`
	To          []string `name:"to" placeholder:"REGION" help:"Peers that may resolve and call the service. Replaces the list."`
	MaxRequests *int32   `name:"max-requests" placeholder:"N" help:"Concurrent requests from other regions at each gateway. Default: 512."`
}

func (cmd *exportCmd) Run(c *invocation, cl *client) error {
	if cmd.Name == "" && cmd.To == nil && cmd.MaxRequests == nil {
		return callAndPrint(c, cl.peering.ListExports, &fairleadv1.ListExportsRequest{}, c.out.printExports)
	}
	req := &fairleadv1.SetExportRequest{Service: cmd.Name, Spec: &fairleadv1.ExportSpec{To: cmd.To, MaxRequests: cmd.MaxRequests}}
	return callAndPrint(c, cl.peering.SetExport, req, func(m *fairleadv1.SetExportResponse) {
		e := m.GetExport()
		c.out.line("Exported %s to %s, for up to %d concurrent requests at each gateway.", cmd.Name, strings.Join(e.GetTo(), ", "), e.GetMaxRequests())
	})
}

func (p *printer) printExports(m *fairleadv1.ListExportsResponse) {
	if len(m.GetExports()) == 0 {
		p.line("No services are exported. To export one, run `fairlead export SERVICE --to REGION`.")
		return
	}
	var rows [][]string
	for _, e := range m.GetExports() {
		rows = append(rows, []string{e.GetService(), strings.Join(e.GetTo(), ","), fmt.Sprint(e.GetMaxRequests()), orDash(e.GetUpdatedBy())})
	}
	p.printTable("SERVICE TO MAX-REQUESTS UPDATED-BY", rows)
}

type unexportCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *unexportCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.peering.DeleteExport, &fairleadv1.DeleteExportRequest{Service: cmd.Name}, func(*fairleadv1.DeleteExportResponse) {
		c.out.line("%s is no longer exported.", cmd.Name)
	})
}

// resolveInPeer prints the last view of a service that was received from a peer.
func (inv *invocation) resolveInPeer(cl *client, service, region string) error {
	resp, err := cl.peering.ResolvePeerService(inv.ctx, &fairleadv1.ResolvePeerServiceRequest{Service: service, Region: region})
	if err != nil {
		return apiError(err)
	}
	if !inv.out.isTable() {
		return inv.out.printProto(resp.GetView())
	}
	inv.out.printView(resp.GetView())
	return nil
}
