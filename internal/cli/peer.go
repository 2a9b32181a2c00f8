package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type peerCmd struct {
	Token  peerTokenCmd  `cmd:"" help:"Create a single-use token with which another region can peer with this one."`
	Add    peerAddCmd    `cmd:"" help:"Peer with the region that created a token."`
	Remove peerRemoveCmd `cmd:"" help:"Stop trusting a peer, and delete its views and the exports to it."`

	Diff      peerDiffCmd      `cmd:"" help:"List the exports, policies and evacuations that differ from a peer's; exit 1 if there are any."`
	Reconcile peerReconcileCmd `cmd:"" help:"Resolve a difference by choosing the local or the peer's value."`
}

type peerTokenCmd struct {
	Region  string        `arg:"" help:"Region that may use the token."`
	TTL     time.Duration `default:"1h" placeholder:"DURATION" help:"Time until the token expires."`
	Address []string      `placeholder:"HOST:PORT" help:"Addresses at which that region reaches this API, if they differ from the advertised ones."`
}

func (cmd *peerTokenCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.CreatePeerTokenRequest{Name: cmd.Region, Ttl: durationpb.New(cmd.TTL), Addresses: cmd.Address}
	return callAndPrint(c, cl.peering.CreatePeerToken, req, func(m *fairleadv1.CreatePeerTokenResponse) {
		c.out.line("%s", m.GetToken())
	})
}

type peerAddCmd struct {
	Region    string   `arg:"" help:"Region that created the token."`
	TokenFile string   `placeholder:"FILE" help:"File containing the token, or - for standard input. Not needed to change the --address of a peer."`
	Address   []string `placeholder:"HOST:PORT" help:"Addresses at which this region reaches the peer's API, if they differ from the advertised ones."`
	Advertise []string `placeholder:"HOST:PORT" help:"Addresses at which the new peer reaches this API, if they differ from the advertised ones."`
	settleFlags
}

const defaultPeerWait = time.Minute

func (cmd *peerAddCmd) Run(c *invocation, cl *client) error {
	if cmd.TokenFile == "" && (len(cmd.Address) == 0 || len(cmd.Advertise) > 0) {
		return errcode.New(errcode.Invalid, "create the token in region "+cmd.Region+" with: fairlead region peer token REGION", "--token-file is required")
	}
	var token string
	if cmd.TokenFile != "" {
		var err error
		if token, err = c.readValue("--token-file", cmd.TokenFile, ""); err != nil {
			return err
		}
	}
	req := &fairleadv1.AddPeerRequest{Name: cmd.Region, Token: strings.TrimSpace(token), Addresses: cmd.Address, Advertise: cmd.Advertise}
	err := callAndPrint(c, cl.peering.AddPeer, req, func(m *fairleadv1.AddPeerResponse) { c.out.line("Peer %s %s.", cmd.Region, m.GetResult()) })
	if err != nil || cmd.NoWait {
		return err
	}
	connected := func(p *fairleadv1.PeerInfo) bool { return p.GetName() == cmd.Region && p.GetState() == "connected" }
	return c.settle(cmd.Wait, pendingChange{"connecting to peer " + cmd.Region, "fairlead get peers", defaultPeerWait, func() (bool, error) {
		resp, err := cl.peering.ListPeers(c.ctx, &fairleadv1.ListPeersRequest{})
		return slices.ContainsFunc(resp.GetPeers(), connected), err
	}})
}

func listPeers(c *invocation, cl *client) error {
	return callAndPrint(c, cl.peering.ListPeers, &fairleadv1.ListPeersRequest{}, func(m *fairleadv1.ListPeersResponse) {
		ifEmpty := "This cluster has no peers. To add one, run `fairlead region peer token REGION`."
		printList(c.out, "REGION STATE AGE IMPORTS EXPORTS GATEWAYS ADDRESSES LAST-ERROR", ifEmpty, m.GetPeers(), func(p *fairleadv1.PeerInfo) []string {
			return []string{
				p.GetName(), p.GetState(), durationText(p.GetAge()), fmt.Sprint(len(p.GetImportedServices())),
				fmt.Sprint(len(p.GetExportedServices())), fmt.Sprint(len(p.GetGateways())), strings.Join(p.GetAddresses(), ","), orDash(p.GetLastError()),
			}
		})
	})
}

type peerRemoveCmd struct {
	Region string `arg:"" help:"Name of the peer."`
}

func (cmd *peerRemoveCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.peering.RemovePeer, &fairleadv1.RemovePeerRequest{Name: cmd.Region}, func(m *fairleadv1.RemovePeerResponse) {
		c.out.line("Removed peer %s.", cmd.Region)
		printIfSet(c.out, "No longer exported to it: %s.", strings.Join(m.GetUnexportedServices(), ", "))
	})
}

// resolveInPeer prints the last view of a service that was received from a peer.
func resolveInPeer(inv *invocation, cl *client, service, region string) error {
	resp, err := cl.peering.ResolvePeerService(inv.ctx, &fairleadv1.ResolvePeerServiceRequest{Service: service, Region: region})
	if err != nil {
		return apiError(err)
	}
	return printMessage(inv.out, resp.GetView(), withPrinter(inv.out, printView))
}
