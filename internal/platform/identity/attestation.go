package identity

import (
	"strings"
	"time"
)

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
