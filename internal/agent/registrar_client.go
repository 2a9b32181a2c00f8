package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
)

const callTimeout = 4 * time.Second

// Registry is the control plane, as a [Registrar] uses it. Calls to it do not overlap.
type Registry interface {
	// LocalAddress returns the address from which this machine reaches the control plane, or the zero value.
	// If there are several, it prefers the previous one.
	LocalAddress(ctx context.Context, previous netip.Addr) netip.Addr
	// Call passes f a client whose connection comes from source, if that is possible.
	Call(ctx context.Context, source netip.Addr, f func(context.Context, pb.RegistryServiceClient) error) error
	Close()
}

// isRefusal reports whether the control plane has decided against a request. A denial without a reason
// concerns the connection, such as one that has outlived its certificate.
func isRefusal(err error) bool {
	code := errcode.CodeOf(err)
	return code == errcode.Invalid || code == errcode.Exists || code == errcode.Forbidden && errcode.ReasonOf(err) != ""
}

// registryClient has one connection for each address that the agent registers, because the control plane
// accepts only the address from which a call comes.
type registryClient struct {
	servers []string
	tls     *tls.Config
	next    int // the index of the server to dial
	conns   map[netip.Addr]*grpc.ClientConn
}

// NewRegistry returns a Registry that connects on first use, to whichever of the servers answers.
func NewRegistry(servers []string, config *tls.Config) Registry {
	return &registryClient{servers: servers, tls: config, conns: map[netip.Addr]*grpc.ClientConn{}}
}

// route returns the source address of packets to server, given the preferred one. It sends no packet there.
func route(ctx context.Context, source netip.Addr, server string) (netip.Addr, error) {
	d := net.Dialer{Timeout: lookupTimeout}
	if source.IsValid() {
		d.LocalAddr = &net.UDPAddr{IP: source.AsSlice()}
	}
	conn, err := d.DialContext(ctx, "udp", server)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone(""), nil
}

func (c *registryClient) LocalAddress(ctx context.Context, previous netip.Addr) netip.Addr {
	var found []netip.Addr
	for _, server := range c.servers {
		if ip, err := route(ctx, netip.Addr{}, server); err == nil {
			found = append(found, ip)
		} else if previous.IsValid() && isLocal(previous) {
			found = append(found, previous) // a failed lookup must not move the instances
		}
	}
	if routable := slices.DeleteFunc(slices.Clone(found), netip.Addr.IsLoopback); len(routable) > 0 {
		found = routable
	}
	if len(found) == 0 || slices.Contains(found, previous) {
		return previous
	}
	return found[0]
}

func (c *registryClient) Call(ctx context.Context, source netip.Addr, f func(context.Context, pb.RegistryServiceClient) error) (err error) {
	attempts := len(c.servers)
	if c.conns[source] != nil {
		attempts++
	}
	for range attempts {
		conn := c.conns[source]
		if conn == nil {
			if conn, err = c.connect(source); err != nil {
				return err
			}
		}
		attempt, cancel := context.WithTimeout(ctx, callTimeout)
		err = errcode.FromGRPC(f(attempt, pb.NewRegistryServiceClient(conn)))
		cancel()
		if err == nil || errors.Is(err, errcode.NotFound) {
			c.conns[source] = conn
			return err
		}
		// Even after a refusal, because the machine may gain the address that the connection lacked.
		delete(c.conns, source)
		if _ = conn.Close(); isRefusal(err) { // it fails only if it is closed
			return err
		}
		c.next = (c.next + 1) % len(c.servers)
	}
	return errcode.New(errcode.Unavailable, "the agent keeps trying", "cannot reach the control plane's leader: %w",
		cmp.Or(err, errors.New("no server is configured")))
}

func (c *registryClient) connect(source netip.Addr) (*grpc.ClientConn, error) {
	dial := func(ctx context.Context, server string) (net.Conn, error) {
		var d net.Dialer
		// If source cannot be used, it is the outer address of a NAT, or else the control plane explains the problem.
		if _, err := route(ctx, source, server); err == nil && source.IsValid() {
			d.LocalAddr = &net.TCPAddr{IP: source.AsSlice()}
		}
		return d.DialContext(ctx, "tcp", server)
	}
	return grpc.NewClient(reconnect.DialTarget(c.servers[c.next]), grpc.WithContextDialer(dial), grpc.WithTransportCredentials(credentials.NewTLS(c.tls)))
}

func (c *registryClient) Close() {
	for _, conn := range c.conns {
		_ = conn.Close() // it fails only if it is closed
	}
	clear(c.conns)
}
