package viewclient_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc/metadata"

	"github.com/fairlead-platform/fairlead/view"
)

const waitTimeout = 20 * time.Second

var leader = view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}

func nameOf(ctx context.Context) (string, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if names := md.Get("name"); len(names) == 1 {
		return names[0], nil
	}
	return "", errors.New("no name")
}

type nameCredentials string

func (n nameCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"name": string(n)}, nil
}

func (nameCredentials) RequireTransportSecurity() bool { return false }

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
