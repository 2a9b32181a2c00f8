package resolvertest

import (
	"errors"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

// issueCertificates creates a CA and issues certificates for the server and one client.
func (srv *Server) issueCertificates() (err error) {
	a, err := identity.OpenCA(filepath.Join(srv.dir, "ca"), identity.CAOptions{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, a.Close()) }()
	k, err := identity.OpenKeystore(filepath.Join(srv.dir, "server"))
	if err != nil {
		return err
	}
	if err := a.Issue(k, identity.ID{TrustDomain: a.TrustDomain(), Role: identity.Control, Name: "resolvertest"}); err != nil {
		return err
	}
	srv.tls = k.RoleCredentials(identity.ServerOptions{})
	files, err := a.NewCredential(identity.ID{TrustDomain: a.TrustDomain(), Role: identity.Caller, Name: "test"})
	if err != nil {
		return err
	}
	return files.Write(srv.IdentityDir())
}
