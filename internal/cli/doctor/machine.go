package doctor

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

const (
	operatorName = "operator"
	ownerHint    = "Run this command as the directory's owner or as root."
)

// machine is what the data directories show about this machine.
type machine struct {
	roles      []string // subdirectories, such as "host/a"
	identities []localIdentity
	hostDir    string // the state directory of a host, if there is one
}

type localIdentity struct {
	name       string                 // the role's subdirectory, or operatorName
	credential *credential.Credential // nil if err is set
	err        error
}

func inspectMachine(dataDirs ...string) (m machine) {
	for _, dir := range dataDirs {
		if _, err := os.ReadDir(dir); err != nil {
			continue // reported by checkDataDir
		}
		if c, err := identity.ReadOperatorCredential(dir); !errors.Is(err, credential.ErrNotFound) {
			m.identities = append(m.identities, localIdentity{operatorName, c, err})
		}
		for _, role := range dataformat.RoleDirs(dir) {
			c, err := identity.ReadKeystore(filepath.Join(dir, role))
			if strings.HasPrefix(role+"/", "host/") {
				m.hostDir = filepath.Join(dir, role)
			}
			m.roles, m.identities = append(m.roles, role), append(m.identities, localIdentity{role, c, err})
		}
	}
	return m
}

// WithServiceDirs returns dataDir and the directories beside it in which the packaged services keep
// their data, such as /var/lib/fairlead-host. It omits dataDir if only the others exist.
func WithServiceDirs(dataDir string) []string {
	dirs, _ := filepath.Glob(dataDir + "-*") // a path that is not a valid pattern has no services
	dirs = slices.DeleteFunc(dirs, func(dir string) bool { return len(dataformat.RoleDirs(dir)) == 0 })
	if _, err := os.Stat(dataDir); err != nil && len(dirs) > 0 {
		return dirs
	}
	return append([]string{dataDir}, dirs...)
}

// runs reports whether a role of the given kind has run on this machine.
func (m machine) runs(kind string) bool {
	return slices.ContainsFunc(m.roles, func(dir string) bool { return strings.HasPrefix(dir+"/", kind+"/") })
}

func (m machine) hasOperator() bool {
	return slices.ContainsFunc(m.identities, func(id localIdentity) bool { return id.name == operatorName })
}

// checkIdentities checks the certificates in the data directories. The valid ones share one finding.
func checkIdentities(r *report, m machine, now time.Time) {
	var valid []string
	for _, id := range m.identities {
		var own report
		checkIdentity(&own, id, now)
		if own[0].Status == OK {
			valid = append(valid, id.name)
		} else {
			*r = append(*r, own...)
		}
	}
	if len(valid) > 0 {
		r.ok("certificates", "Valid", "These local certificates are valid: "+listSome(valid)+".")
	}
}

func checkIdentity(r *report, id localIdentity, now time.Time) {
	const check = "certificates"
	renewal := "Start the process and let it reach the control plane, which renews the certificate."
	if id.name == operatorName {
		renewal = "Start the control plane, which renews it. For a copy, repeat `fairlead identity export`."
	}
	problem := fmt.Sprintf("Cannot use the certificate of %s: %v.", id.name, id.err)
	switch {
	case id.err == nil:
		checkLifetime(r, id.name, id.credential.Leaf, now, renewal)
	case errors.Is(id.err, credential.ErrNotFound):
		r.warn(check, "NotJoined", problem, "Start the process with a token from `fairlead token create`, "+
			"or delete its directory, unless it has volumes that you need.")
	case errors.Is(id.err, fs.ErrPermission):
		r.skip(check, "PermissionDenied", problem, ownerHint)
	default:
		r.fail(check, "CertificateUnusable", problem, "Correct or restore the files. Otherwise delete them and join again with a new token.")
	}
}

// checkLifetime warns in the last quarter of a certificate's lifetime, by when any issuer has renewed it.
func checkLifetime(r *report, owner string, cert *x509.Certificate, now time.Time, renewalHint string) {
	const check = "certificates"
	subject, left := "The certificate of "+owner, cert.NotAfter.Sub(now)
	switch {
	case now.Before(cert.NotBefore):
		r.fail(check, "ClockSkew", subject+" becomes valid only in "+credential.FormatAge(cert.NotBefore.Sub(now))+".", clockHint)
	case left < 0:
		r.fail(check, "CertificateExpired", subject+" expired "+credential.FormatAge(-left)+" ago.", "Check this machine's clock. "+renewalHint)
	case left < cert.NotAfter.Sub(cert.NotBefore)/4:
		r.warn(check, "CertificateExpiring", subject+" expires in "+credential.FormatAge(left)+".", renewalHint)
	default:
		r.ok(check, "Valid", subject+" is trusted, and valid for "+credential.FormatAge(left)+".")
	}
}

func checkDataDir(r *report, dir string) {
	switch _, err := os.ReadDir(dir); {
	case errors.Is(err, fs.ErrNotExist):
		r.skip("disk", "NoDataDirectory", "There is no data directory at "+dir+".",
			"If Fairlead runs on this machine, pass its directory with --data.")
	case err != nil:
		r.fail("disk", "DataDirectoryUnreadable", fmt.Sprintf("Cannot read the data directory: %v.", err), ownerHint)
	default:
		if err := migrate.CheckDataDir(dir); err != nil {
			r.fail("disk", "IncompatibleData", err.Error(), "Run the version of Fairlead that wrote the data.")
		}
		checkDisk(r, dir)
	}
}
