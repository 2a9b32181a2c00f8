package credential

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

// ErrRevoked reports that an identity is revoked.
var ErrRevoked = errors.New("identity is revoked")

// ServiceTLS returns a client configuration for the instances of a service. It presents the source's
// current certificate, and accepts only that service in the same trust domain. check, if not nil, can
// reject a verified certificate, for example because it is revoked.
//
// In place of the service's name, which has no dots, it can be given a host name that activators serve. It
// then accepts only gateways.
func ServiceTLS(s Source, service string, check func(leaf *x509.Certificate) error) *tls.Config {
	role := "service"
	if strings.Contains(service, ".") {
		role = "gateway"
	}
	cfg := DataPlaneTLS(s, time.Now, role)
	cfg.ServerName = service
	return WithLeafCheck(cfg, func(leaf *x509.Certificate) error {
		if role == "service" && subjectOf(leaf).name != service {
			return fmt.Errorf("%w: expected service %s, got %s", ErrWrongRole, service, leaf.URIs[0])
		}
		if check == nil {
			return nil
		}
		return check(leaf)
	})
}

// DataPlaneTLS is like [ClientTLS] for the connections that requests depend on. It judges the expiry of a server's
// certificate by [Credential.PeerClock].
func DataPlaneTLS(s Source, now func() time.Time, role string) *tls.Config {
	cfg := ClientTLS(s, func() time.Time {
		own, err := s.Current()
		if err != nil {
			return now() // the handshake reports the error
		}
		return own.PeerClock(now())
	}, role)
	cfg.Time = now
	return cfg
}

// OIDUniqueID is the subject attribute (UID) in which a host-issued certificate carries its workload's
// unique ID.
var OIDUniqueID = asn1.ObjectIdentifier{0, 9, 2342, 19200300, 100, 1, 1}

// WorkloadUID returns the unique ID of the service, pool or job that leaf was issued for, or "".
func WorkloadUID(leaf *x509.Certificate) string { return subjectAttribute(leaf, OIDUniqueID) }

// OIDApplication is the subject attribute (businessCategory) that names the application of a certificate's workload.
var OIDApplication = asn1.ObjectIdentifier{2, 5, 4, 15}

// Application returns the application of the workload that leaf was issued for, or "".
func Application(leaf *x509.Certificate) string { return subjectAttribute(leaf, OIDApplication) }

func subjectAttribute(leaf *x509.Certificate, id asn1.ObjectIdentifier) string {
	for _, attribute := range leaf.Subject.Names {
		if value, ok := attribute.Value.(string); ok && attribute.Type.Equal(id) {
			return value
		}
	}
	return ""
}

// certificateAlerts are the TLS alerts with which a server rejects a client's certificate, from
// bad_certificate to certificate_required (RFC 8446, section 6).
var certificateAlerts = []tls.AlertError{42, 43, 44, 45, 46, 48, 49, 116}

// IsRejection reports whether err means that the server rejected this client's certificate, and so
// processed no request. In TLS 1.3, the client learns that from its first read, after the handshake.
func IsRejection(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error" && slices.ContainsFunc(certificateAlerts, func(alert tls.AlertError) bool {
		return op.Err.Error() == alert.Error() // crypto/tls does not export the type of a received alert
	})
}

// RevocationEntries returns the entries of a revocation list that apply to leaf: its ROLE/NAME, the host
// that it was issued to, and the deletion of its workload. It omits attestation bindings.
func RevocationEntries(leaf *x509.Certificate) []string {
	s := subjectOf(leaf)
	entries := []string{s.role + "/" + s.name, "deleted/" + s.name + "." + WorkloadUID(leaf)}
	for _, host := range leaf.Subject.OrganizationalUnit {
		entries = append(entries, "host/"+host)
	}
	return entries
}
