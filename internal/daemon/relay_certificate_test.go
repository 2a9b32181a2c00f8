package daemon

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestRelay_CertificateNamesAdvertisedHost(t *testing.T) {
	t.Parallel()
	data, relayData := tempDataDir(t), tempDataDir(t)
	control := run(t, controlRunner(options.ControlPlane{RelayHosts: options.HostList{"192.0.2.0/24", "*.example"}}), data)
	api := control.waitFor(controlLine)[1]
	joining := options.Join{Name: "r1", Control: []string{api}, Token: createToken(t, data, "relay")}
	dir, err := credential.Open(issueCaller(t, data, "client"))
	noError(t, err)
	client, err := dir.Current()
	noError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(client.Bundle[0])
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	// The second relay starts with the certificate of the first.
	for _, c := range []struct{ advertise, host string }{{"192.0.2.1:7710", "192.0.2.1"}, {"Relay.example:7710", "relay.example"}} {
		relay := run(t, func(ctx context.Context, p options.Process) error {
			return Roles{}.Relay(ctx, options.Relay{
				Process: p, Join: joining, Listen: anyPort, Advertise: c.advertise, Ops: anyPort, Outputs: options.Outputs{XDS: []string{anyPort}},
			})
		}, relayData)
		address := relay.waitFor(`subscribers ([0-9.:]+)`)[1]
		dialer := tls.Dialer{Config: &tls.Config{ServerName: c.host, RootCAs: roots, NextProtos: []string{"h2"}}}
		var conn net.Conn
		if pollUntil(ctx, func() bool { conn, err = dialer.DialContext(ctx, "tcp", address); return err == nil }) != nil {
			t.Fatalf("cannot verify the relay as %s: %v", c.host, err)
		}
		noError(t, errors.Join(conn.Close(), relay.stop()))
	}
	noError(t, control.stop())
}
