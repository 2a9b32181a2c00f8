package peering

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"path"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	grpcpeer "google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// reasonNotPeered is the Reason of the error for a region that is not, or no longer, a peer.
const reasonNotPeered = "NotPeered"

// Server serves the control planes of other regions. It is a separate gRPC server with only
// PeerReplicationService, so a peer's certificate cannot reach any other RPC.
type Server struct {
	*grpc.Server
	// TLS is for the listener, which must complete the handshakes. It accepts any client certificate,
	// because a token introduces an unknown CA. Each RPC verifies the certificate.
	TLS *tls.Config
}

// NewServer returns a Server for m.
func NewServer(m *Manager) Server {
	s := Server{TLS: baseTLS(m.cfg.Credential), Server: grpc.NewServer(
		grpc.Creds(completedTLS{insecure.NewCredentials()}),
		grpc.MaxRecvMsgSize(64<<10), grpc.MaxConcurrentStreams(2), grpc.ConnectionTimeout(30*time.Second),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 30 * time.Second, Time: 5 * time.Second, Timeout: silenceTimeout}),
	)}
	s.TLS.ClientAuth = tls.RequireAnyClientCert
	pb.RegisterPeerReplicationServiceServer(s, handler{manager: m})
	return s
}

// completedTLS passes the certificate of a connection whose handshake is complete on to the RPCs.
type completedTLS struct {
	credentials.TransportCredentials
}

// caller is the client of an RPC. Its chain is not verified.
type caller struct {
	chain []*x509.Certificate
	conn  net.Conn
}

func (caller) AuthType() string { return "tls" }

func (completedTLS) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, ok := raw.(*tls.Conn)
	if !ok || len(conn.ConnectionState().PeerCertificates) == 0 {
		return nil, nil, errors.Join(errors.New("the client presented no certificate"), raw.Close())
	}
	return conn, caller{conn.ConnectionState().PeerCertificates, conn.NetConn()}, nil
}

func callerOf(ctx context.Context) caller {
	p, _ := grpcpeer.FromContext(ctx)
	return p.AuthInfo.(caller)
}

func (c caller) auditRecord(procedure string) audit.Record {
	return audit.Record{Actor: audit.Anonymous, Address: c.conn.RemoteAddr().String(), Action: path.Base(procedure)}
}

type handler struct {
	pb.UnimplementedPeerReplicationServiceServer
	manager *Manager
}

// deny counts a denied call in the audit log, and returns its status.
func (h handler) deny(ctx context.Context, err error) error {
	if procedure, _ := grpc.Method(ctx); audit.IsDenial(err) {
		h.manager.cfg.Audit.Deny(callerOf(ctx).auditRecord(procedure), err)
	}
	return errcode.ToGRPC(err)
}

func (h handler) RedeemPeerToken(ctx context.Context, req *pb.RedeemPeerTokenRequest) (_ *pb.RedeemPeerTokenResponse, err error) {
	t, err := h.manager.leading()
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	id, from := req.GetIdentity(), callerOf(ctx)
	if err := cmp.Or(checkIdentity(id), checkAddresses(req.GetAddressOverride(), maxAddresses)); err != nil {
		return nil, errcode.ToGRPC(errcode.Wrap(errcode.Invalid, "", err))
	}
	// The token is checked first so that strangers cannot delay writes, and again in the transaction.
	if err := t.checkToken(ctx, req, from); err != nil {
		return nil, h.deny(ctx, err)
	}
	r := from.auditRecord(pb.PeerReplicationService_RedeemPeerToken_FullMethodName)
	r.Actor, r.Object, r.Credential = "peer/"+id.GetRegion(), id.GetRegion(), "peer-token/"+req.GetTokenId()
	ctx, end := t.cfg.Audit.Begin(ctx, r, true)
	err = t.change(ctx, func(c *config, tx *records.Tx) error {
		if err := t.checkToken(ctx, req, from); err != nil {
			return err
		}
		rec := peerRecord{id.GetTrustDomain(), req.GetTokenId(), hashSecret(req.GetSecret()), req.GetAddressOverride()}
		if p := c.peers[id.GetRegion()]; p != nil && p.Value.TokenID == rec.TokenID {
			if len(rec.Addresses) > 0 { // a repeated request may correct them
				records.Put(tx, KindPeer, id.GetRegion(), p.Version, rec)
			}
			return nil
		}
		return t.stageNewPeer(c, tx, rec, id)
	})
	end(err)
	own, ownErr := t.cfg.Credential.Current()
	if err = cmp.Or(err, ownErr); err != nil {
		return nil, errcode.ToGRPC(err)
	}
	return &pb.RedeemPeerTokenResponse{Identity: t.ownIdentity(own)}, nil
}

// checkToken accepts an unused token from the region that it names, and a used one from the cluster that
// used it.
func (t *term) checkToken(ctx context.Context, req *pb.RedeemPeerTokenRequest, from caller) error {
	id := req.GetIdentity()
	hint := "in region " + t.cfg.Region + ", run: fairlead region peer token " + id.GetRegion()
	invalid := errcode.New(errcode.Forbidden, hint, "the token is not valid, has expired or has already been used")
	if err := verifyControl(from.chain, id.GetTrustDomain(), id.GetBundle(), nil); err != nil {
		return errcode.Wrap(errcode.Forbidden, "", err)
	}
	if p := t.config.Load().peers[id.GetRegion()]; p != nil && p.Value.TokenID == req.GetTokenId() {
		if !secretMatches(req.GetSecret(), p.Value.SecretHash) || p.verify(from.chain) != nil {
			return invalid
		}
		return nil
	}
	if identity.CheckName(req.GetTokenId()) != nil {
		return invalid
	}
	rec, _, found, err := records.Get(ctx, t.cfg.Store, KindToken, req.GetTokenId())
	switch {
	case err != nil:
		return errcode.New(errcode.Unavailable, "", "cannot read the token")
	case !found || !secretMatches(req.GetSecret(), rec.SecretHash) || time.Now().After(rec.ExpiresAt):
		return invalid
	case rec.Region != id.GetRegion():
		return errcode.New(errcode.Forbidden, hint, "the token is for region %s, not %s", rec.Region, id.GetRegion())
	}
	return nil
}

func (h handler) WatchPeer(_ *pb.WatchPeerRequest, stream grpc.ServerStreamingServer[pb.WatchPeerResponse]) error {
	t, err := h.manager.leading()
	if err != nil {
		return errcode.ToGRPC(err)
	}
	from := callerOf(stream.Context())
	l, err := t.authenticate(from.chain)
	if err != nil {
		return h.deny(stream.Context(), err)
	}
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	defer context.AfterFunc(stream.Context(), cancel)()
	// A peer reconnects before this side notices that its previous connection is dead.
	if previous := l.cancelSender.Swap(&cancel); previous != nil {
		(*previous)()
	}
	// Send blocks while the peer does not read, so only closing the connection is sure to end the stream.
	context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, func() { _ = from.conn.Close() }) })
	err = (&sender{term: t, link: l, chain: from.chain, stream: stream}).run(ctx)
	if _, authErr := t.authenticate(from.chain); authErr != nil {
		err = authErr
	}
	return errcode.ToGRPC(err)
}

// authenticate returns the peer whose control plane has the certificate chain.
func (t *term) authenticate(chain []*x509.Certificate) (*link, error) {
	for _, p := range t.config.Load().peers {
		if p.Value.TrustDomain == trustDomainOf(chain[0]) {
			return p.link, errcode.Wrap(errcode.Forbidden, "", p.verify(chain))
		}
	}
	return nil, errcode.New(errcode.Forbidden, "", "region %s does not list this region as a peer", t.cfg.Region).WithReason(reasonNotPeered)
}
