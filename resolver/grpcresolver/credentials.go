package grpcresolver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"

	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// Credentials wraps c, which must use TLS with SPIFFE certificates, to detect that another instance
// has taken over an endpoint's address. The handshake fails if the certificate names a different
// service or slot (a replica's identity across restarts). The call then uses another endpoint, and no
// failure is reported.
func Credentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return verifyingCredentials{c}
}

type verifyingCredentials struct {
	credentials.TransportCredentials
}

func (c verifyingCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	k, _ := credentials.ClientHandshakeInfoFromContext(ctx).Attributes.Value(endpointAttr{}).(endpointKey)
	tls, _ := info.(credentials.TLSInfo)
	if k.id != "" && tls.SPIFFEID != nil && identityMismatch(tls.SPIFFEID, k) {
		return nil, nil, errors.Join(fmt.Errorf("cannot use %s for %s: %w: %s", k.address, k.service, errStale, tls.SPIFFEID), conn.Close())
	}
	return conn, info, nil
}

func (c verifyingCredentials) Clone() credentials.TransportCredentials {
	return verifyingCredentials{c.TransportCredentials.Clone()}
}

// identityMismatch reports whether a SPIFFE ID names a different service or replica than k does.
func identityMismatch(id *url.URL, k endpointKey) bool {
	return naming.IdentityMismatch(id.Path, k.service, k.id)
}
