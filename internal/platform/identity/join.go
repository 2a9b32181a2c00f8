package identity

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// JoinConfig holds the parameters of [Join].
type JoinConfig struct {
	Address string // host:port of a control-plane replica
	Token   string
	Name    string // optional if the token is bound to a name
}

// Join exchanges a token for a certificate and installs it in the keystore. It can be retried with
// the same keystore until the token expires. Errors carry an errcode.Code.
func Join(ctx context.Context, k *Keystore, j JoinConfig) (err error) {
	tok, err := ParseToken(j.Token)
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "copy the whole token", err)
	}
	csr, err := k.NewCSR()
	if err != nil {
		return err
	}
	creds := credentials.NewTLS(bootstrapTLS(tok, k.now))
	conn, err := grpc.NewClient("dns:///"+j.Address, grpc.WithTransportCredentials(creds))
	if err != nil {
		return errcode.New(errcode.Invalid, "", "cannot join the cluster at %s: %w", j.Address, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	res, err := fairleadv1.NewIdentityServiceClient(conn).Join(ctx, &fairleadv1.JoinRequest{Token: j.Token, Name: j.Name, Role: string(k.role), CsrPem: csr})
	if err != nil {
		return fmt.Errorf("cannot join the cluster at %s: %w", j.Address, errcode.FromGRPC(err))
	}
	return k.Install(res.GetCertificatePem(), res.GetBundlePem())
}
