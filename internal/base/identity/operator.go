package identity

import (
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// File names of an operator credential, suitable for curl's --cert, --key and --cacert.
const (
	OperatorCert = "operator.crt"
	OperatorKey  = "operator.key"
	OperatorCA   = "ca.crt"
)

var operatorFileNames = credential.FileNames{Key: OperatorKey, Cert: OperatorCert, Bundle: OperatorCA}

// ReadOperatorCredential loads the operator credential in dir, even if it has expired.
func ReadOperatorCredential(dir string) (*credential.Credential, error) {
	return operatorFileNames.Read(dir)
}

// WriteOperatorCredential writes an operator's API credential to dir, readable only by its owner. It
// does nothing if dir has a credential with the same CA and name that is not yet due for renewal.
// Call it periodically to renew the credential.
func WriteOperatorCredential(ca *CA, dir, name string) error {
	id := ID{TrustDomain: ca.TrustDomain(), Role: Operator, Name: name}
	if c, err := operatorFileNames.Read(dir); err == nil && c.ID() == id.String() && ca.isFresh(c) {
		return nil
	}
	files, err := ca.NewCredential(id)
	if err != nil {
		return err
	}
	// A crash can leave mismatched files, which the next call replaces.
	return operatorFileNames.Write(dir, files)
}

// OperatorTLS returns a client configuration that uses the operator credential in dir.
func OperatorTLS(dir string) (*tls.Config, error) {
	c, err := operatorFileNames.Read(dir)
	if err == nil {
		err = checkValidityPeriod(c.Leaf, time.Now())
	} else if errors.Is(err, credential.ErrNotFound) {
		err = fmt.Errorf("%w: copy it from the control plane's data directory, or start the control plane to create it", err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot use the operator credential in %s: %w", dir, err)
	}
	return (&Keystore{now: time.Now, current: c}).ClientTLS(Control), nil
}
