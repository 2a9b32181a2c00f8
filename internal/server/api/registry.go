package api

import (
	"context"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// Registry takes in what nothing else watches; *discovery.Plane is one.
type Registry interface {
	Admits(lease.Registration) error
	Register(ctx context.Context, r lease.Registration) (instance string, err error)
	Renew(by, instance string, w workload.Word) error
	Deregister(by, instance string) error
}

const (
	challengePath = "/.well-known/fairlead/"
	challengeFor  = 10 * time.Minute
	challengeWait = 5 * time.Second
	// mostChallenges are open at once; the oldest of who has most of them gives way.
	mostChallenges = 1000
)

// challenges are those that wait to be shown.
type challenges struct {
	mu   sync.Mutex
	open map[string]challenge // :: token → challenge
}

type challenge struct {
	of      lease.Registration
	content string
	since   time.Time
}

// Register challenges the address, or enters the instance whose address showed
// what it was asked to.
func (a *API) Register(ctx context.Context, req *connect.Request[fairleadv1.RegisterRequest]) (*connect.Response[fairleadv1.RegisterResponse], error) {
	if a.Registry == nil {
		return nil, errcode.New(errcode.Unavailable, "", "nothing is registered here")
	}
	m := req.Msg
	who := identity.PeerFromContext(ctx).ID
	r := lease.Registration{Service: m.GetService(), Address: m.GetAddress(), Zone: m.GetZone(), Revision: m.GetRevision(), By: who.String(), Of: ownService(who)}
	if err := naming.CheckServiceName(r.Service); err != nil {
		return nil, err
	}
	if err := a.checkTarget(who, r.Address); err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "use the HOST:PORT at which clients reach the instance", err)
	}
	if err := a.undeclared(ctx, r.Service); err != nil {
		return nil, err
	}
	if err := a.Registry.Admits(r); err != nil {
		return nil, err
	}
	if m.GetChallenge() == "" {
		return a.challenge(r)
	}
	c, err := a.shown(m.GetChallenge(), r)
	if err != nil {
		return nil, err
	}
	if err := a.fetch(ctx, who, m.GetChallenge(), c); err != nil {
		// Returning the cause would let a workload scan ports from control's network.
		a.Log.Info("registration challenge failed", "address", r.Address, "by", r.By, "error", err)
		return nil, errcode.New(errcode.Invalid,
			"serve the challenge content at its path and register again; control's log has the cause",
			"cannot verify ownership of address %s", r.Address)
	}
	id, err := a.Registry.Register(ctx, r)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.RegisterResponse{Instance: id, Lease: durationpb.New(lease.TTL)}), nil
}

// ownService is the only one that an identity may register instances of; empty
// is any.
func ownService(id identity.ID) string {
	if id.Role == identity.Operator {
		return ""
	}
	return id.Name
}

// challenge opens one. The content cannot be told from the path, so that an
// address which shows what it is asked for proves nothing by that.
func (a *API) challenge(r lease.Registration) (*connect.Response[fairleadv1.RegisterResponse], error) {
	random := make([]byte, 32)
	if _, err := io.ReadFull(a.Rand, random); err != nil {
		return nil, fmt.Errorf("cannot make a challenge: %w", err)
	}
	token := hex.EncodeToString(random[:16])
	c := challenge{of: r, content: hex.EncodeToString(random[16:]), since: a.Now()}
	a.challenges.mu.Lock()
	defer a.challenges.mu.Unlock()
	maps.DeleteFunc(a.challenges.open, func(_ string, x challenge) bool { return a.Now().Sub(x.since) > challengeFor })
	if len(a.challenges.open) >= mostChallenges {
		a.challenges.giveWay()
	}
	a.challenges.open[token] = c
	return connect.NewResponse(&fairleadv1.RegisterResponse{Challenge: token, Path: challengePath + token, Content: c.content}), nil
}

func (c *challenges) giveWay() {
	of := map[string]int{} // :: registrant → open challenges
	for _, x := range c.open {
		of[x.of.By]++
	}
	victim := ""
	for t, x := range c.open {
		v := c.open[victim]
		if n := of[x.of.By] - of[v.of.By]; victim == "" || n > 0 || n == 0 && x.since.Before(v.since) {
			victim = t
		}
	}
	delete(c.open, victim)
}

// shown takes the challenge: it is asked for once.
func (a *API) shown(token string, r lease.Registration) (challenge, error) {
	a.challenges.mu.Lock()
	defer a.challenges.mu.Unlock()
	c, open := a.challenges.open[token]
	if !open || c.of != r || a.Now().Sub(c.since) > challengeFor {
		return c, errcode.New(errcode.Invalid, "ask for one by registering without a challenge", "the challenge is not open for this registration")
	}
	delete(a.challenges.open, token)
	return c, nil
}

// checkTarget rejects addresses that control must not dial on the registrant's behalf.
func (a *API) checkTarget(registrant identity.ID, address string) error {
	if err := validate.Address(address); err != nil {
		return err
	}
	if host, port, _ := strings.Cut(address, ":"); strings.HasSuffix("."+host, ".localhost") {
		address = "127.0.0.1:" + port
	}
	target, _ := netip.ParseAddrPort(address)
	switch ip := target.Addr(); {
	case !target.IsValid():
		return nil // a DNS name; fetch checks the addresses that it resolves to
	case ip.IsLoopback() && !a.AllowLoopback && registrant.Role != identity.Operator:
		return errors.New("only an operator may register a loopback address")
	case !ip.IsLoopback() && !ip.IsGlobalUnicast():
		return fmt.Errorf("%s is not a routable unicast address", ip)
	case a.IsOwnAddress != nil && a.IsOwnAddress(target):
		return fmt.Errorf("%s belongs to the control plane", address)
	}
	return nil
}

// fetch verifies that the address serves the challenge content.
func (a *API) fetch(ctx context.Context, registrant identity.ID, token string, c challenge) error {
	ctx, cancel := context.WithTimeout(ctx, challengeWait)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.of.Address+challengePath+token, nil)
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", "fairlead-registry")
	dialer := net.Dialer{Control: func(_, resolved string, _ syscall.RawConn) error {
		return a.checkTarget(registrant, resolved)
	}}
	once := &http.Transport{
		DisableKeepAlives: true, DialContext: dialer.DialContext, MaxResponseHeaderBytes: 16 << 10,
	}
	resp, err := once.RoundTrip(req) // redirects are not followed
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1024))
	switch {
	case err != nil:
		return err
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("unexpected status %d", resp.StatusCode)
	case subtle.ConstantTimeCompare(trimmed(body), []byte(c.content)) != 1:
		return errors.New("the response does not match the challenge")
	}
	return nil
}

func trimmed(b []byte) []byte {
	for len(b) > 0 && (b[len(b)-1] == '\n' || b[len(b)-1] == '\r') {
		b = b[:len(b)-1]
	}
	return b
}

// RenewLease gives a lease its full term anew.
func (a *API) RenewLease(ctx context.Context, req *connect.Request[fairleadv1.RenewLeaseRequest]) (*connect.Response[fairleadv1.RenewLeaseResponse], error) {
	if a.Registry == nil {
		return nil, errcode.New(errcode.Unavailable, "", "nothing is registered here")
	}
	who := identity.PeerFromContext(ctx).ID
	err := a.Registry.Renew(who.String(), req.Msg.GetInstance(), wire.Word(req.Msg.GetWord()))
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.RenewLeaseResponse{Lease: durationpb.New(lease.TTL)}), nil
}

// Deregister ends a lease by plan.
func (a *API) Deregister(ctx context.Context, req *connect.Request[fairleadv1.DeregisterRequest]) (*connect.Response[fairleadv1.DeregisterResponse], error) {
	if a.Registry == nil {
		return nil, errcode.New(errcode.Unavailable, "", "nothing is registered here")
	}
	who := identity.PeerFromContext(ctx).ID
	if err := a.Registry.Deregister(who.String(), req.Msg.GetInstance()); err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.DeregisterResponse{}), nil
}
