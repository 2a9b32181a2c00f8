package identity

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// SignOption adds attributes to a certificate.
type SignOption func(*signOptions)

type signOptions struct {
	altNames    []string // DNS names and IP addresses to include in the certificate
	serviceHost string   // the host to which a service identity is issued
	workloadUID string
	application string
	workload    string // of an agent
	attestation Attestation
}

// ForHost records in a service's certificate which host it was issued to.
func ForHost(host string) SignOption {
	return func(s *signOptions) { s.serviceHost = host }
}

// AgentWorkloadLifetime is the validity period of a certificate that an agent obtains for a workload. It is short
// because such a certificate can be revoked only with its agent.
const AgentWorkloadLifetime = 12 * time.Hour

// ForWorkload records the unique ID of a service, pool or job in its certificate, which its deletion revokes.
func ForWorkload(uid string) SignOption {
	return func(s *signOptions) { s.workloadUID = uid }
}

// InApplication records the application of a workload in its certificate. name may be empty.
func InApplication(name string) SignOption {
	return func(s *signOptions) { s.application = name }
}

// ForAgentWorkload makes an agent's certificate one for [AgentWorkload] that can only be a client, and limits
// it to [AgentWorkloadLifetime].
func ForAgentWorkload(name string) SignOption {
	return func(s *signOptions) { s.workload = name }
}

// WithAltNames adds DNS names and IP addresses for clients that verify them, such as curl and browsers.
// It is valid only for relays and the control plane. The control plane's certificate always includes
// localhost, 127.0.0.1 and ::1.
func WithAltNames(hosts ...string) SignOption {
	return func(s *signOptions) { s.altNames = append(s.altNames, hosts...) }
}

// Sign issues a certificate for id and the request's public key. It ignores any names in the request.
// After a rotation, the result also has the certificates that link it to former roots.
func (ca *CA) Sign(csrPEM []byte, id ID, opts ...SignOption) ([]byte, error) {
	if err := id.validate(); err != nil {
		return nil, fmt.Errorf("cannot sign certificate: %w", err)
	}
	if id.TrustDomain != ca.opt.TrustDomain {
		return nil, fmt.Errorf("cannot sign %s: the CA's trust domain is %q", id, ca.opt.TrustDomain)
	}
	csr, err := credential.ParseCSR(csrPEM)
	if err != nil {
		return nil, fmt.Errorf("cannot sign %s: %w", id, err)
	}
	roots := ca.Roots()
	template, err := ca.certificateTemplate(roots, id, opts)
	if err != nil {
		return nil, fmt.Errorf("cannot sign %s: %w", id, err)
	}
	cert, err := signCertificate(template, roots.Trusted[0], csr.PublicKey, roots.key)
	if err != nil {
		return nil, err
	}
	return append(credential.EncodeCerts(cert), credential.EncodeCerts(roots.chain...)...), nil
}

func (ca *CA) certificateTemplate(roots *Roots, id ID, opts []SignOption) (*x509.Certificate, error) {
	now, root := ca.opt.Now(), roots.Trusted[0]
	if now.Before(root.NotBefore) || !now.Before(root.NotAfter) {
		return nil, fmt.Errorf("invalid CA: %w", &credential.ClockError{Cert: root, Now: now})
	}
	t := &x509.Certificate{
		Subject:               pkix.Name{CommonName: string(id.Role) + " " + id.Name},
		URIs:                  []*url.URL{{Scheme: "spiffe", Host: id.TrustDomain, Path: "/" + string(id.Role) + "/" + id.Name}},
		NotBefore:             slices.MaxFunc([]time.Time{now.Add(-credential.Backdate), root.NotBefore}, time.Time.Compare),
		NotAfter:              slices.MinFunc([]time.Time{now.Add(ca.opt.Lifetime), root.NotAfter}, time.Time.Compare),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	if len(t.Subject.CommonName) > 64 {
		t.Subject.CommonName = t.Subject.CommonName[:64] // X.520 limit
	}
	if roots.Version > 0 {
		t.Subject.SerialNumber = strconv.FormatUint(roots.Version, 10) // see credential.CAVersion
	}
	var s signOptions
	for _, o := range opts {
		o(&s)
	}
	if s.serviceHost != "" {
		t.Subject.OrganizationalUnit = []string{s.serviceHost}
	}
	if s.workloadUID != "" {
		t.Subject.ExtraNames = []pkix.AttributeTypeAndValue{{Type: credential.OIDUniqueID, Value: s.workloadUID}}
	}
	if s.application != "" {
		t.Subject.ExtraNames = append(t.Subject.ExtraNames, pkix.AttributeTypeAndValue{Type: credential.OIDApplication, Value: s.application})
	}
	if s.workload != "" {
		t.URIs[0].Path += "/" + s.workload
		t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		t.NotAfter = slices.MinFunc([]time.Time{t.NotAfter, now.Add(AgentWorkloadLifetime)}, time.Time.Compare)
	}
	if t.Subject.Organization = s.attestation.Fields(); s.attestation.Binding != "" {
		t.NotAfter = slices.MinFunc([]time.Time{t.NotAfter, now.Add(AttestedLifetime)}, time.Time.Compare)
	}
	return t, addSubjectAltNames(t, id.Role, s.altNames)
}

func addSubjectAltNames(t *x509.Certificate, role Role, hosts []string) error {
	if role == Control {
		hosts = append([]string{"localhost", "127.0.0.1", "::1"}, hosts...)
	} else if role != Relay && len(hosts) > 0 {
		return fmt.Errorf("host names are allowed only in control-plane and relay certificates, not for role %s", role)
	}
	for _, h := range hosts {
		ip := net.ParseIP(h)
		switch {
		case ip != nil && !slices.ContainsFunc(t.IPAddresses, ip.Equal):
			t.IPAddresses = append(t.IPAddresses, ip)
		case ip == nil && h != "" && !slices.Contains(t.DNSNames, h):
			t.DNSNames = append(t.DNSNames, h)
		}
	}
	return nil
}

// Issue signs a certificate for id and installs it directly in k, without needing a join token.
func (ca *CA) Issue(k *Keystore, id ID, opts ...SignOption) error {
	csr, err := k.NewCSR()
	if err != nil {
		return err
	}
	cert, err := ca.Sign(csr, id, opts...)
	if err != nil {
		return err
	}
	return k.Install(cert, ca.Bundle())
}

// NewCredential generates a key and issues a certificate for it.
func (ca *CA) NewCredential(id ID) (credential.Files, error) {
	return credential.Issue(context.Background(), func(_ context.Context, csr []byte) (cert, bundle []byte, err error) {
		cert, err = ca.Sign(csr, id)
		return cert, ca.Bundle(), err
	})
}

// EnsureControlPlaneCert issues the control plane's own certificate if it is missing, due for renewal or from
// another CA or CA version. host is the name or IP address on which the API listens.
func (ca *CA) EnsureControlPlaneCert(k *Keystore, host string) error {
	if c, err := k.Current(); err == nil && ca.isFresh(c) {
		return nil
	}
	if net.ParseIP(host).IsUnspecified() {
		host = ""
	}
	return ca.Issue(k, ID{TrustDomain: ca.TrustDomain(), Role: Control, Name: "control"}, WithAltNames(host))
}

// Issued reports whether one of the CA's trusted roots signed c.
func (ca *CA) Issued(c *credential.Credential) bool {
	return slices.ContainsFunc(ca.Roots().Trusted, func(root *x509.Certificate) bool {
		return c.Leaf.CheckSignatureFrom(root) == nil
	})
}

// isFresh reports whether this version of the CA issued c, and c is not yet due for renewal.
func (ca *CA) isFresh(c *credential.Credential) bool {
	return ca.Issued(c) && credential.CAVersion(c.Leaf) == ca.Roots().Version && c.UntilRenewal(ca.opt.Now()) > 0
}

// AttestedLifetime is the validity period of a certificate that was issued by attestation. Renewal
// starts after a third of it, so the certificate outlasts an outage of two hours.
const AttestedLifetime = 3 * time.Hour

// Binding takes the place of a role in revocations of a binding's ID. No peer has it.
const Binding Role = "binding"

// Attestation records how a workload obtained its certificate. It is zero for other certificates.
type Attestation struct {
	Binding  string // the ID of the binding
	Source   string // the Kubernetes source; empty for AWS
	Workload string // the pod's UID or the AWS session name
}

// Attested records a in a certificate, and limits it to [AttestedLifetime].
func Attested(a Attestation) SignOption {
	return func(s *signOptions) { s.attestation = a }
}

// Fields encodes a as NAME=VALUE strings, for a certificate's subject or an HTTP header.
func (a Attestation) Fields() []string {
	if a == (Attestation{}) {
		return nil
	}
	return []string{"binding=" + a.Binding, "source=" + a.Source, "workload=" + a.Workload}
}

// ParseAttestation decodes the result of [Attestation.Fields], in any order.
func ParseAttestation(fields []string) (a Attestation) {
	for _, field := range fields {
		switch name, value, _ := strings.Cut(field, "="); name {
		case "binding":
			a.Binding = value
		case "source":
			a.Source = value
		case "workload":
			a.Workload = value
		}
	}
	return a
}
