package credential

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// FileRevoked is where a host lists revocations in a service's credential directory; see [EncodeRevoked].
const FileRevoked = "revoked"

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

// EncodeRevoked returns a line with the SHA-256 hash of each entry, in hex. Unlike the entries, that does
// not tell a workload which services have existed.
func EncodeRevoked(entries ...string) (content []byte) {
	for _, entry := range entries {
		content = fmt.Appendf(content, "%x\n", sha256.Sum256([]byte(entry)))
	}
	return content
}

// CheckRevoked returns [ErrRevoked] if the directory's [FileRevoked] applies to a peer's certificate.
func (d *Dir) CheckRevoked(leaf *x509.Certificate) error {
	content, err := os.ReadFile(filepath.Join(d.dir, FileRevoked))
	for _, entry := range RevocationEntries(leaf) {
		if bytes.Contains(content, EncodeRevoked(entry)) {
			return fmt.Errorf("%w: %s", ErrRevoked, entry)
		}
	}
	return fsutil.IgnoreNotExist(err)
}
