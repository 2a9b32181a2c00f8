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

// identify finds how the plane is dialled, and by which name. The folder is nil
// where the user has his own means. One that holds nothing yet will do: a host
// may fill it later.
func identify(cfg *Config) (views viewclient.Config, folder *credential.Folder, err error) {
	if cfg.ownDial() {
		return viewclient.Config{Name: cfg.Name, Dial: cfg.dial()}, nil, nil
	}
	if _, err := os.Stat(cfg.Identity); err != nil {
		return views, nil, fmt.Errorf("%w: the folder of the identity: %w", ErrConfig, err)
	}
	folder, err = credential.Open(cfg.Identity)
	if err != nil && !errors.Is(err, credential.ErrNone) {
		return views, nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	dial := append([]grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(folder.TLS()))}, cfg.Dial...)
	return viewclient.Config{Name: "by identity", NameFunc: folder.Name, Dial: dial}, folder, nil
}

// renewal asks the plane's addresses in turn to sign a request.
func renewal(plane []string, dial []grpc.DialOption) credential.Call {
	targets := make([]string, len(plane))
	for i, address := range plane {
		targets[i] = reconnect.DialTarget(address)
	}
	return credential.RenewVia(targets, dial...)
}
