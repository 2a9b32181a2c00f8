package identity

import (
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// Files of an operator credential, as curl takes them: --cert, --key, --cacert.
const (
	OperatorCert = "operator.crt"
	OperatorKey  = "operator.key"
	OperatorCA   = "ca.crt"
)

var operatorLayout = credential.Layout{Key: OperatorKey, Cert: OperatorCert, Bundle: OperatorCA}

// WriteOperatorCredential leaves in dir what a person's tool shows to the API:
// operator.crt, operator.key and ca.crt, for their owner alone. What is there
// is kept while it is good: of this authority and name, and before one third of
// its life. Call it again now and then: it has a lifetime like any identity.
func WriteOperatorCredential(a *Authority, dir, name string) error {
	id := ID{TrustDomain: a.TrustDomain(), Role: Operator, Name: name}
	if c, err := operatorLayout.Read(dir); err == nil && c.ID() == id.String() && a.isFresh(c) {
		return nil
	}
	files, err := a.NewCredential(id)
	if err != nil {
		return err
	}
	// A crash can leave mismatched files, which the next call replaces.
	return operatorLayout.Write(dir, files)
}

// OperatorTLS returns a client configuration that uses the operator credential in dir.
func OperatorTLS(dir string) (*tls.Config, error) {
	c, err := operatorLayout.Read(dir)
	if err == nil {
		err = checkValidity(c.Leaf, time.Now())
	} else if errors.Is(err, credential.ErrNone) {
		err = fmt.Errorf("%w: copy it from the control plane's data directory, or start control to create it", err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot use the operator credential in %s: %w", dir, err)
	}
	return (&Keystore{now: time.Now, current: c}).ClientTLS(Control), nil
}
