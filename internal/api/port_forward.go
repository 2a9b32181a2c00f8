package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/tunnel"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	maxForwardsPerUser = 128
	// forwardWait is how long a connection waits for an instance, as while the only one is replaced.
	forwardWait, forwardDialTimeout = 10 * time.Second, 3 * time.Second
)

type forwardStream = connect.BidiStream[pb.PortForwardRequest, pb.PortForwardResponse]

// PortForward carries one TCP connection to an instance of a service.
func (a *serviceAPI) PortForward(ctx context.Context, stream *forwardStream) error {
	req, err := stream.Receive()
	if err != nil {
		return err
	}
	if err := a.health.checkServiceExists(ctx, req.GetService()); err != nil {
		return err
	}
	if req.GetDryRun() {
		if _, _, err := a.forwardTargets(req); err != nil && !errors.Is(err, errcode.Unavailable) {
			return err
		}
		return stream.Send(&pb.PortForwardResponse{})
	}
	user := identity.PeerFromContext(ctx).ID
	defer a.forwards.add(user, -1)
	if a.forwards.add(user, 1) > maxForwardsPerUser {
		return errcode.New(errcode.Exhausted, "close some of them", "you already have %d forwarded connections", maxForwardsPerUser).
			WithReason("TooManyConnections")
	}
	conn, release, instance, err := a.dialService(ctx, req)
	if err != nil {
		return err
	}
	defer release()
	a.auditStart(ctx, instance)
	return forward(ctx, stream, conn)
}

// auditStart records a call now, instead of at its end, which may be days away.
func (d *deps) auditStart(ctx context.Context, object string) {
	var record audit.Record
	audit.Annotate(ctx, func(r *audit.Record) { record = *r })
	if record.Object = object; d.Audit != nil {
		d.Audit.Record(ctx, record, nil)
		audit.Skip(ctx)
	}
}

// forward copies data until both directions have ended, and closes conn.
func forward(ctx context.Context, stream *forwardStream, conn net.Conn) error {
	socket := conn
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		socket = secure.NetConn()
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	stopReset := context.AfterFunc(ctx, func() { // the instance must not take an abort for the end of the data
		_ = socket.(*net.TCPConn).SetLinger(0)
		socket.Close()
	})
	uploaded := make(chan error, 1)
	go func() {
		for {
			m, err := stream.Receive()
			if errors.Is(err, io.EOF) {
				_ = conn.(interface{ CloseWrite() error }).CloseWrite() // it fails only if the instance is gone
				uploaded <- nil
			} else if err != nil {
				abort(err)
			} else if _, err = conn.Write(m.GetData()); err != nil {
				uploaded <- err // the instance may have responded first, so the download continues
			}
			if err != nil {
				return
			}
		}
	}()
	buf := make([]byte, 32<<10)
	var n int
	var err error
	for { // the first message is empty, and confirms the connection
		if err := stream.Send(&pb.PortForwardResponse{Data: buf[:n], End: err == io.EOF}); err != nil {
			return err
		}
		if err != nil {
			break
		}
		n, err = conn.Read(buf)
	}
	if err == io.EOF {
		select {
		case err = <-uploaded:
		case <-ctx.Done():
		}
	}
	if err == nil && stopReset() {
		return socket.Close()
	}
	return cmp.Or[error](context.Cause(ctx), errcode.New(errcode.Unavailable, "", "lost the connection to the instance: %w", err))
}

// dialService connects to an instance in the service's current view. Call release after closing conn.
func (a *serviceAPI) dialService(ctx context.Context, req *pb.PortForwardRequest) (conn net.Conn, release func(), instance string, err error) {
	ctx, cancel := context.WithTimeout(ctx, forwardWait)
	defer cancel()
	for {
		var targets []balance.Target
		var protocol string
		targets, protocol, err = a.forwardTargets(req)
		for _, t := range targets {
			if conn, release, err = a.dialEndpoint(ctx, req.GetService(), t.Endpoint, protocol); err == nil {
				return conn, release, t.ID, nil
			} else if errors.Is(err, remote.ErrDenied) {
				err = errcode.New(errcode.Forbidden, "", "cannot connect to instance %s: %w", t.ID, err).WithReason("AddressNotAllowed")
			} else {
				err = errcode.New(errcode.Unavailable, "check that the control plane can reach the instance", "cannot connect to instance %s: %w", t.ID, err)
			}
		}
		if !errors.Is(err, errcode.Unavailable) || errcode.HasReason(err, reasonAsleep) || !retry.Sleep(ctx, 200*time.Millisecond) {
			return nil, nil, "", err
		}
	}
}

const reasonAsleep = "ScaledToZero"

// forwardTargets returns the instances for a connection, in the order in which to try them, and what to ask them for
// in a mutual TLS handshake.
func (a *serviceAPI) forwardTargets(req *pb.PortForwardRequest) (_ []balance.Target, protocol string, _ error) {
	name, tag, port := req.GetService(), req.GetTag(), req.GetPort()
	whole, _ := a.Views.NewestView(name)
	v := whole.ForPort(port)
	if v == nil && whole != nil && (req.GetPortOptional() || isFirstPort(whole, port)) {
		v = whole
	}
	if number, ok := tunneledPort(whole, req); ok {
		v, protocol = tunnel.View(whole), tunnel.Protocol(number)
	}
	switch {
	case whole == nil:
		return nil, "", errcode.New(errcode.Unavailable, "retry in a few seconds", "the endpoints of %s have not been published yet", name)
	case v == nil:
		return nil, "", errcode.New(errcode.Invalid, "give only the local port to select the first one", "service %s has no port %q", name, port)
	case tag != "" && !slices.ContainsFunc(v.Tags, func(t view.Tag) bool { return t.Name == tag }):
		return nil, "", errcode.New(errcode.NotFound, "to list its tags, run: fairlead status "+name, "service %s has no tag %q", name, tag)
	case whole.ScaledToZero:
		return nil, "", errcode.New(errcode.Unavailable, "call it once to wake it, or keep it awake with: fairlead deploy "+name+" --min-instances 1",
			"service %s is scaled to zero, and a forwarded connection does not wake it", name).WithReason(reasonAsleep)
	}
	// An activator is a gateway's listener, which would reach other services too.
	targets := slices.DeleteFunc(balance.Targets(v, tag, ""), func(t balance.Target) bool { return t.IsActivator() })
	for i, t := range targets {
		targets[i].Share = rand.ExpFloat64() / t.Share // each is the lowest in proportion to its share
	}
	slices.SortFunc(targets, func(x, y balance.Target) int { return cmp.Compare(x.Share, y.Share) })
	if targets = append(targets, balance.LastResorts(v, tag)...); len(targets) == 0 {
		return nil, "", errcode.New(errcode.Unavailable, "run `fairlead explain "+name+"`", "service %s has no instance in rotation", name)
	}
	return targets, protocol, nil
}

// tunneledPort returns the further port of a deployed service that a request selects. v may be nil.
func tunneledPort(v *view.Service, req *pb.PortForwardRequest) (int, bool) {
	port, err := strconv.ParseUint(req.GetPort(), 10, 16)
	if v == nil || err != nil || !tunnel.Carries(v, int(port)) {
		return 0, false
	}
	// A local port that stands alone selects the main port, unless it is the number of another.
	declared := slices.Contains(v.FurtherPorts, uint32(port))
	return int(port), !req.GetPortOptional() || declared || v.ServicePort == 0
}

// isFirstPort reports whether workloads reach the service's first port at a number that it does not list.
func isFirstPort(v *view.Service, number string) bool {
	_, err := netip.ParseAddrPort("127.0.0.1:" + number)
	return err == nil && (number == fmt.Sprint(v.ServicePort) || number == "80" && v.Protocol != view.TCP || v.ServicePort == 0 && len(v.Ports) == 0)
}

// dialEndpoint connects to an instance, with mutual TLS if it requires that. The control plane's machine is
// trusted, so only an admin may reach its loopback addresses, except for the instances of a host that runs there.
func (d *deps) dialEndpoint(ctx context.Context, service string, e *view.Endpoint, protocol string) (net.Conn, func(), error) {
	ctx, cancel := context.WithTimeout(ctx, forwardDialTimeout)
	defer cancel()
	runsHere := func(h fleet.HostState) bool {
		return h.Local && slices.ContainsFunc(h.Instances, func(i *fleet.Instance) bool { return i.ID == e.ID && isAddressOf(i, e.Address) })
	}
	admin := identity.PeerFromContext(ctx).Grants().Allow(rbac.ConfigureCluster, rbac.Object{})
	dialer := remote.Dialer{Deny: func(target netip.AddrPort) error {
		switch ip := target.Addr(); {
		case d.IsOwnAddress != nil && d.IsOwnAddress(target):
			return fmt.Errorf("%s belongs to the control plane", target)
		case !ip.IsGlobalUnicast() && !admin && !slices.ContainsFunc(d.Hosts.States(), runsHere):
			return fmt.Errorf("only an admin may forward to %s, which is local to the control plane", ip)
		}
		return nil
	}}
	address := e.Address
	if u, err := url.Parse(address); err == nil && u.Host != "" {
		address = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), u.Scheme))
	}
	socket, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil || !e.MTLS {
		return socket, func() {}, err
	}
	conn, release, err := identity.ServiceClient{Credential: d.Credential, Revoked: d.Revocations}.Handshake(ctx, socket, service, protocol)
	if err != nil {
		socket.Close()
	}
	return conn, release, err
}

// dialPlaintext is dialEndpoint for an address that belongs to no known instance.
func (d *deps) dialPlaintext(ctx context.Context, address string) (net.Conn, error) {
	conn, _, err := d.dialEndpoint(ctx, "", &view.Endpoint{Address: address}, "")
	return conn, err
}

// isAddressOf reports whether address is that of an instance or of its tunnel.
func isAddressOf(i *fleet.Instance, address string) bool {
	host, _, _ := net.SplitHostPort(i.Address)
	return address == i.Address || i.TunnelPort != 0 && address == net.JoinHostPort(host, strconv.Itoa(i.TunnelPort))
}

// callCounts counts open calls. The zero value is empty. It is safe for concurrent use.
type callCounts struct {
	mu     sync.Mutex
	byUser map[identity.ID]int
	total  int
}

// add changes a user's count, and returns the result.
func (c *callCounts) add(user identity.ID, n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byUser == nil {
		c.byUser = map[identity.ID]int{}
	}
	c.total += n
	if c.byUser[user] += n; c.byUser[user] == 0 {
		delete(c.byUser, user)
	}
	return c.byUser[user]
}

func (c *callCounts) sum() float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return float64(c.total)
}

// ForwardedConnections returns the number of open PortForward calls.
func (a *API) ForwardedConnections() float64 { return a.deps.forwards.sum() }
