package resolver

import (
	"errors"
	"fmt"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/dataplane/reconnect"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewclient"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// loadIdentity returns the client name and dial options for the control plane. creds is nil with
// custom credentials. An empty identity directory is accepted, because a host may populate it later.
func loadIdentity(cfg *Config) (views viewclient.Config, creds *credential.Dir, err error) {
	if cfg.hasCustomCredentials() {
		return viewclient.Config{Name: cfg.Name, Dial: cfg.dialOptions()}, nil, nil
	}
	if _, err := os.Stat(cfg.IdentityDir); err != nil {
		return views, nil, fmt.Errorf("%w: cannot access the identity directory: %w", ErrConfig, err)
	}
	creds, err = credential.Open(cfg.IdentityDir)
	if err != nil && !errors.Is(err, credential.ErrNotFound) {
		return views, nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	dial := append([]grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(creds.TLS()))}, cfg.Dial...)
	return viewclient.Config{Name: "by identity", NameFunc: creds.Name, Dial: dial}, creds, nil
}

// newRenewCall returns a function that tries each server in turn to renew the certificate.
func newRenewCall(servers []string, dial []grpc.DialOption) credential.SignFunc {
	targets := make([]string, len(servers))
	for i, address := range servers {
		targets[i] = reconnect.DialTarget(address)
	}
	return credential.RenewVia(targets, dial...)
}
