package grpcresolver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"

	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
)

// Credentials wraps c to detect that another instance has taken over an endpoint's address. c must
// use TLS with SPIFFE certificates. If the server's certificate names the wrong service or slot, the
// call uses another endpoint, and no failure is reported.
func Credentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return verifyingCredentials{c}
}

// verifyingCredentials fails the TLS handshake if the server is not the instance that was picked.
type verifyingCredentials struct {
	credentials.TransportCredentials
}

func (c verifyingCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	k, _ := credentials.ClientHandshakeInfoFromContext(ctx).Attributes.Value(endpointAttrKey{}).(endpointKey)
	tls, _ := info.(credentials.TLSInfo)
	if k.id != "" && tls.SPIFFEID != nil && identityMismatch(tls.SPIFFEID, k) {
		return nil, nil, errors.Join(fmt.Errorf("cannot use %s for %s: %w: %s", k.address, k.service, errStale, tls.SPIFFEID), conn.Close())
	}
	return conn, info, nil
}

func (c verifyingCredentials) Clone() credentials.TransportCredentials {
	return verifyingCredentials{c.TransportCredentials.Clone()}
}

// identityMismatch reports whether a SPIFFE ID names a service or slot other than the expected one.
func identityMismatch(id *url.URL, expected endpointKey) bool {
	return naming.IdentityMismatch(id.Path, expected.service, expected.id)
}

// gatewayCredentials asks a gateway for a service by its TLS server name, which grpc-go takes from the authority.
type gatewayCredentials struct {
	credentials.TransportCredentials
	host string
}

func (c gatewayCredentials) ClientHandshake(ctx context.Context, _ string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, c.host, raw)
	tls, _ := info.(credentials.TLSInfo)
	return conn, gatewayInfo{tls}, err
}

// gatewayInfo lets calls name a service in their authority, although a gateway's certificate names none.
type gatewayInfo struct{ credentials.TLSInfo }

func (gatewayInfo) ValidateAuthority(string) error { return nil }

// bundle holds the credentials of the connection to one endpoint.
type bundle struct {
	transport credentials.TransportCredentials
	perRPC    credentials.PerRPCCredentials
}

func (b bundle) TransportCredentials() credentials.TransportCredentials {
	return timeoutCredentials{b.transport}
}

func (b bundle) PerRPCCredentials() credentials.PerRPCCredentials { return b.perRPC }

func (b bundle) NewWithMode(string) (credentials.Bundle, error) { return b, nil }

// timeoutCredentials sets the connection's TCP user timeout, and refuses a connection to an endpoint's DNS
// name while that still resolves to its address. A balancer has no other access to the socket.
type timeoutCredentials struct {
	credentials.TransportCredentials
}

func (c timeoutCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	a := credentials.ClientHandshakeInfoFromContext(ctx).Attributes
	k, _ := a.Value(endpointAttrKey{}).(endpointKey)
	if origin, ok := a.Value(originAttrKey{}).(string); ok && !balance.Moved(ctx, hostPort(k.address), origin) {
		return nil, nil, fmt.Errorf("cannot connect to %s, which is still an address of %s", k.address, origin)
	}
	remote.SetUserTimeout(raw)
	return c.TransportCredentials.ClientHandshake(ctx, authority, raw)
}
