package routing

import (
	"slices"
	"time"
)

// HTTPSReport describes a gateway's HTTPS listener and its certificates. It is immutable.
type HTTPSReport struct {
	Port         uint16
	Certificates []HostCertificate
	ReloadError  string // why certificate files could not be reloaded; empty on success
}

// Equal reports whether other is non-nil and has the same contents as r.
func (r *HTTPSReport) Equal(other *HTTPSReport) bool {
	return other != nil && r.Port == other.Port && r.ReloadError == other.ReloadError &&
		slices.Equal(r.Certificates, other.Certificates)
}

// HostCertificate describes the certificate for one public host name of a service.
type HostCertificate struct {
	Service, Host string
	ACME          bool      // the gateway obtains it by ACME
	NotAfter      time.Time // zero if the gateway has no certificate for Host
	Error         string    // why it could not be obtained or renewed; empty on success
}
