package migrate

import (
	"crypto/x509"
	"encoding/pem"
	"strings"
)

// isFormat1 recognizes a directory without a marker as one of format 1, in which only the control plane had one. That
// of a later format, which has lost its marker, has another CA, a host's shims or the copy that a migration left.
func isFormat1(f files) bool {
	block, _ := pem.Decode(f["identity.pem"])
	if block == nil || f.has("shims") || f.has(copyName(1)) {
		return false
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	return err == nil && strings.HasPrefix(cert.Issuer.CommonName, "fairlead authority of ")
}

// caDirOf1 is where format 1 kept the CA by default, in the data directory.
const caDirOf1 = "authority"

// filesFrom1 converts a role's directory from format 1 to format 2. Its caches are fetched again.
func filesFrom1(role string, f files) {
	switch role {
	case "gateway":
		f.remove("routes", "views")
		f.rename("poll.port", "host-listen.port")
	case "relay":
		f.remove("doors.json", "views")
		f.rename("refused.json", "revoked.json")
	case "agent":
		f.remove("fairlead")
	case "host":
		f.remove("slots", "instances", "identities", "endings.json")
		for _, suffix := range hostRecordCopies {
			f.rename("words.json"+suffix, "self-report.json"+suffix)
			editHostRecord(f, "fence.json"+suffix, func(o object) { o.rename(names{"kept": "current"}) })
		}
	}
}
