package peering

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// The results of AddPeer, which can be repeated.
const (
	resultCreated   = "created"
	resultUpdated   = "updated"
	resultUnchanged = "unchanged"
)

const (
	redeemTimeout = 5 * time.Second
	// connectTimeout limits how long AddPeer waits for the first update. The peer is stored regardless.
	connectTimeout = 2 * time.Second
)

// Routes implements [leader.RPCServer].
func (m *Manager) Routes(opts ...connect.HandlerOption) (string, http.Handler) {
	return fairleadv1connect.NewPeeringAPIServiceHandler(m, opts...)
}

// AddPeer stores a peer, and waits briefly for its first update.
func (m *Manager) AddPeer(ctx context.Context, req *pb.AddPeerRequest) (*pb.AddPeerResponse, error) {
	result, err := m.storePeer(ctx, req)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	out := &pb.AddPeerResponse{Result: result}
	for {
		list, _ := m.ListPeers(ctx, nil) // the status is optional
		for _, p := range list.GetPeers() {
			if p.GetName() == req.GetName() {
				out.Peer = p
			}
		}
		if out.GetPeer().GetState() == string(Connected) || !retry.Sleep(ctx, 10*time.Millisecond) {
			return out, nil
		}
	}
}

// storePeer redeems a token at the region that created it, and stores that region. After any failure,
// it can be repeated with the same token. The token may be empty in order to change only the addresses.
func (m *Manager) storePeer(ctx context.Context, r *pb.AddPeerRequest) (string, error) {
	t, err := m.leading()
	if err = cmp.Or(err, checkRegion(r.Name), checkAddresses(r.Addresses, maxAddresses), checkAddresses(r.Advertise, maxAddresses)); err != nil {
		return "", err
	}
	existing := t.config.Load().peers[r.Name]
	if r.Token == "" && existing != nil && len(r.Addresses) > 0 {
		return t.readdress(ctx, r)
	}
	tok, err := parseToken(r.Token)
	switch {
	case err != nil:
		return "", err
	case r.Name == t.cfg.Region:
		return "", t.checkNewRegion(t.config.Load(), r.Name)
	case tok.From != r.Name || tok.To != t.cfg.Region:
		return "", errcode.New(errcode.Invalid, "in region "+r.Name+", run: fairlead region peer token "+t.cfg.Region,
			"the token allows region %s to peer with %s, not %s with %s", tok.To, tok.From, t.cfg.Region, r.Name)
	case existing != nil && existing.Value.TokenID == tok.ID:
		return t.readdress(ctx, r)
	}
	own, err := t.cfg.Credential.Current()
	if err != nil {
		return "", err
	}
	if err := t.checkNewPeer(t.config.Load(), own, r.Name, tok.TrustDomain); err != nil {
		return "", err
	}
	rec := peerRecord{TrustDomain: tok.TrustDomain, TokenID: tok.ID, Addresses: r.Addresses}
	if len(r.Addresses) > 0 {
		tok.Addresses = r.Addresses
	} else if tok.Override {
		rec.Addresses = tok.Addresses
	}
	id, err := t.redeemAtIssuer(ctx, tok, &pb.RedeemPeerTokenRequest{
		TokenId: tok.ID, Secret: tok.Secret, Identity: t.ownIdentity(own), AddressOverride: r.Advertise,
	})
	if err != nil {
		return "", err
	}
	return resultCreated, t.change(ctx, func(c *config, tx *records.Tx) error {
		if p := c.peers[r.Name]; p != nil && p.Value.TokenID == tok.ID { // a concurrent request was first
			return nil
		}
		return t.stageNewPeer(c, tx, rec, id)
	})
}

// readdress changes the address override of an existing peer, if the request has one.
func (t *term) readdress(ctx context.Context, r *pb.AddPeerRequest) (result string, _ error) {
	err := t.change(ctx, func(c *config, tx *records.Tx) error {
		p := c.peers[r.Name]
		if p == nil {
			return errNoPeer(r.Name)
		}
		if result = resultUnchanged; len(r.Addresses) > 0 && !slices.Equal(r.Addresses, p.Value.Addresses) {
			rec := p.Value
			rec.Addresses, result = r.Addresses, resultUpdated
			records.Put(tx, KindPeer, r.Name, p.Version, rec)
		}
		return nil
	})
	return result, err
}

// redeemAtIssuer sends req to the leader of the region that created tok, and returns its identity.
func (t *term) redeemAtIssuer(ctx context.Context, tok token, req *pb.RedeemPeerTokenRequest) (id *pb.PeerIdentity, _ error) {
	answered := false
	err := dialEach(ctx, t.cfg, tok.Addresses, tok.verify, func(c connection) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, redeemTimeout)
		defer cancel()
		resp, err := pb.NewPeerReplicationServiceClient(c).RedeemPeerToken(ctx, req)
		if err = errcode.FromGRPC(err); err != nil {
			code := errcode.CodeOf(err)
			if answered = code == errcode.Invalid || code == errcode.Exists || code == errcode.Forbidden; answered {
				err = errcode.New(code, errcode.HintOf(err), "region %s refused the request: %w", tok.From, err)
			}
			return answered, err
		}
		id = resp.GetIdentity()
		if id.GetRegion() != tok.From || id.GetTrustDomain() != tok.TrustDomain {
			return true, errors.New("its name or trust domain differs from that in the token")
		}
		return true, cmp.Or(checkIdentity(id), verifyControl(c.chain, tok.TrustDomain, id.GetBundle(), nil))
	})
	switch {
	case err == nil || answered:
		return id, err
	case errors.Is(err, credential.ErrUntrusted):
		return nil, errcode.New(errcode.Invalid, "check the address, or create a new token", "cannot verify region %s: %s", tok.From, errorText(err))
	}
	return nil, errcode.New(errcode.Unavailable, "repeat the command; if that region has another address from here, add --address HOST:PORT",
		"cannot peer with region %s: %s", tok.From, errorText(err))
}

func (t *term) ownIdentity(own *credential.Credential) *pb.PeerIdentity {
	return &pb.PeerIdentity{
		Region: t.cfg.Region, TrustDomain: trustDomainOf(own.Leaf), Bundle: credential.EncodeCerts(own.Bundle...),
		Addresses: append([]string{t.cfg.Address}, t.config.Load().replicas...),
	}
}

func (t *term) checkNewRegion(c *config, region string) error {
	if region == t.cfg.Region {
		return errcode.New(errcode.Invalid, "name the other region; each region needs a different --region", "region %s cannot be its own peer", region)
	}
	if c.peers[region] != nil {
		return errcode.New(errcode.Exists, "to replace it, first run in region "+t.cfg.Region+": fairlead region peer remove "+region,
			"region %s already has a peer named %s", t.cfg.Region, region)
	}
	return nil
}

// checkNewPeer ensures that each region name and each trust domain identifies one cluster.
func (t *term) checkNewPeer(c *config, own *credential.Credential, region, trustDomain string) error {
	if err := t.checkNewRegion(c, region); err != nil {
		return err
	}
	domains := map[string]string{trustDomainOf(own.Leaf): t.cfg.Region}
	for name, p := range c.peers {
		domains[p.Value.TrustDomain] = name
	}
	if other, taken := domains[trustDomain]; taken {
		return errcode.New(errcode.Invalid, "create each region with its own --region and CA directory",
			"regions %s and %s have the same trust domain, %s", region, other, trustDomain)
	}
	return nil
}

func (t *term) stageNewPeer(c *config, tx *records.Tx, rec peerRecord, id *pb.PeerIdentity) error {
	own, err := t.cfg.Credential.Current()
	if err != nil {
		return err
	}
	records.Put(tx, KindPeer, id.GetRegion(), 0, rec)
	first := replica{summary: &pb.PeerSummary{Identity: id, AdmitPercent: 100}}
	records.Overwrite(tx, KindState, id.GetRegion(), first.record())
	t.deleteTokens(tx, id.GetRegion())
	return t.checkNewPeer(c, own, id.GetRegion(), id.GetTrustDomain())
}

// RemovePeer ends the trust in a peer, and deletes its views and the exports to it. It does not contact
// the peer. It returns the services that were exported to it.
func (m *Manager) RemovePeer(ctx context.Context, req *pb.RemovePeerRequest) (*pb.RemovePeerResponse, error) {
	region, out := req.GetName(), &pb.RemovePeerResponse{}
	t, err := m.leading()
	if err != nil {
		return nil, err
	}
	err = t.change(ctx, func(c *config, tx *records.Tx) error {
		p := c.peers[region]
		if p == nil {
			return errNoPeer(region)
		}
		tx.Essential = true // a revocation must work on a full disk
		tx.Delete(KindPeer, region, p.Version)
		tx.Add(records.Removal(KindState, region))
		records.Put(tx, KindRemoval, rand.Text(), 0, region)
		out.UnexportedServices = c.exportedTo(region)
		for _, name := range out.UnexportedServices {
			e := c.exports[name]
			spec := proto.CloneOf(e.Value.Spec)
			spec.To = slices.DeleteFunc(spec.To, func(to string) bool { return to == region })
			if e.Value.Spec = spec; len(spec.To) > 0 {
				records.Put(tx, KindExport, name, e.Version, e.Value)
			} else {
				tx.Delete(KindExport, name, e.Version)
			}
		}
		views, _, err := t.cfg.Store.List(ctx, store.Query{Kind: KindView.Name, Prefix: region + "/"})
		for _, d := range views {
			tx.Add(records.Removal(KindView, d.Name))
		}
		t.deleteTokens(tx, region)
		return err
	})
	return out, err
}

func errNoPeer(region string) error {
	return errcode.New(errcode.NotFound, "to list the peers, run: fairlead get peers", "region %q is not a peer", region)
}
