// Package mtls gives a Go server the TLS configuration for a service that uses mutual TLS, and that
// Fairlead does not deploy. A deployed service serves plaintext, and its host terminates TLS.
//
//	cfg, err := mtls.ServerConfig()
//	...
//	server := &http.Server{Addr: ":" + os.Getenv("PORT"), TLSConfig: cfg}
//	err = server.ListenAndServeTLS("", "")
//
// For grpc-go, pass grpc.Creds(credentials.NewTLS(cfg)) to grpc.NewServer. Clients that use
// httpresolver or grpcresolver need no changes.
package mtls

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

const envIdentity = "FAIRLEAD_IDENTITY"

// ServerConfig returns a configuration that serves the certificate in the directory
// $FAIRLEAD_IDENTITY, and requires a client certificate from the same trust domain. Each handshake
// uses the directory's current files. If it is still empty, handshakes fail until they are written.
//
// allowed lists the accepted clients as ROLE/NAME or ROLE/*, such as "gateway/*" and "service/web". If
// it is empty, all are accepted. For HTTP and gRPC probes to pass, include "prober/*". It does not
// check whether a client is revoked.
func ServerConfig(allowed ...string) (*tls.Config, error) {
	for _, pattern := range allowed {
		if role, name, _ := strings.Cut(pattern, "/"); role == "" || name == "" || strings.Contains(name, "/") ||
			strings.Contains(role, "*") || name != "*" && strings.Contains(name, "*") {
			return nil, fmt.Errorf("cannot configure mTLS: client %q must have the form ROLE/NAME or ROLE/*", pattern)
		}
	}
	path := os.Getenv(envIdentity)
	if path == "" {
		return nil, fmt.Errorf("cannot configure mTLS: set %s to the directory with the service's certificate", envIdentity)
	}
	if _, err := os.Stat(path); err != nil {
		return nil, fmt.Errorf("cannot configure mTLS: %w", err)
	}
	dir, err := credential.Open(path)
	if err != nil && !errors.Is(err, credential.ErrNotFound) {
		return nil, fmt.Errorf("cannot configure mTLS: %w", err)
	}
	allowed = slices.Clone(allowed)
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		ClientAuth: tls.RequireAnyClientCert, // VerifyConnection checks it against the current bundle
		// A resumed session would present the client's old certificate, even after it has expired.
		SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			c, err := dir.Current()
			if err != nil {
				return nil, err
			}
			return &c.TLS, nil
		},
		VerifyConnection: func(cs tls.ConnectionState) error { return verifyClient(dir, &cs, allowed) },
	}, nil
}

func verifyClient(dir *credential.Dir, cs *tls.ConnectionState, allowed []string) error {
	c, err := dir.Current()
	if err != nil {
		return err
	}
	if err := c.VerifyCaller(cs.PeerCertificates, time.Now()); err != nil {
		return err
	}
	client := Client(cs)
	role, _, _ := strings.Cut(client, "/")
	if len(allowed) > 0 && !slices.Contains(allowed, client) && !slices.Contains(allowed, role+"/*") {
		return fmt.Errorf("client %s is not allowed", client)
	}
	return nil
}

// Client returns the identity, as ROLE/NAME, of the client of a connection that [ServerConfig]
// verified. cs is typically http.Request.TLS. The result is empty if cs is nil or has no identity.
func Client(cs *tls.ConnectionState) string {
	if cs == nil || len(cs.PeerCertificates) == 0 || len(cs.PeerCertificates[0].URIs) != 1 {
		return ""
	}
	return strings.TrimPrefix(cs.PeerCertificates[0].URIs[0].Path, "/")
}
