// Package identity issues identities and authenticates peers. It contains the built-in certificate
// authority, join tokens, the keystore of a joined role, TLS configurations and the revocation
// list. Package credential handles the certificates, and package rpcauth authorizes calls.
package identity

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

// DefaultTrustDomain is the trust domain of a cluster that has no region.
const DefaultTrustDomain = "fairlead"

// RegionTrustDomain returns the trust domain for a new cluster in a region, which may be empty.
func RegionTrustDomain(region string) string {
	return strings.TrimPrefix(region+"."+DefaultTrustDomain, ".")
}

// Role is the kind of a peer, and the first path segment of its SPIFFE ID.
type Role string

// Peer roles.
const (
	Control  Role = "control"
	Relay    Role = "relay"
	Gateway  Role = "gateway"
	Host     Role = "host"
	Prober   Role = "prober"
	Agent    Role = "agent"
	Operator Role = "operator" // an administrator or administrative tool
	Caller   Role = "caller"   // a client application that does not run on a Fairlead host
	Service  Role = "service"  // the instances of a service on one host
)

// Roles returns all roles.
func Roles() []Role {
	return []Role{Control, Relay, Gateway, Host, Prober, Agent, Operator, Caller, Service}
}

// Known reports whether r is a defined role.
func (r Role) Known() bool { return slices.Contains(Roles(), r) }

// ID is one identity: spiffe://<trust domain>/<role>/<name>.
type ID struct {
	TrustDomain string
	Role        Role
	// Name is unique within its role. It is also used as a directory name.
	Name string
}

// Names start with a letter or digit, so they cannot be "." or ".." or look like a flag.
var namePattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9._-]{0,127}$`) })

// CheckName returns an error if name is not a valid identity name.
func CheckName(name string) error {
	if !namePattern().MatchString(name) {
		return fmt.Errorf("name %q must be 1 to 128 letters, digits, dots, dashes or underscores, starting with a letter or digit", name)
	}
	return nil
}

// ParseID parses a SPIFFE ID in the format of [ID.String].
func ParseID(s string) (ID, error) {
	sid, err := spiffeid.FromString(s)
	if err != nil {
		return ID{}, fmt.Errorf("cannot parse identity %q: %w", s, err)
	}
	role, name, ok := strings.Cut(strings.TrimPrefix(sid.Path(), "/"), "/")
	id := ID{TrustDomain: sid.TrustDomain().Name(), Role: Role(role), Name: name}
	if !ok {
		return ID{}, fmt.Errorf("cannot parse identity %q: expected spiffe://<trust domain>/<role>/<name>", s)
	}
	if err := id.validate(); err != nil {
		return ID{}, fmt.Errorf("cannot parse identity %q: %w", s, err)
	}
	return id, nil
}

// String returns the SPIFFE ID.
func (id ID) String() string {
	return "spiffe://" + id.TrustDomain + "/" + string(id.Role) + "/" + id.Name
}

// IsZero reports whether id is empty.
func (id ID) IsZero() bool { return id == ID{} }

func (id ID) validate() error {
	if !id.Role.Known() {
		return fmt.Errorf("role %q is not one of %v", string(id.Role), Roles())
	}
	if err := CheckName(id.Name); err != nil {
		return err
	}
	if _, err := spiffeid.TrustDomainFromString(id.TrustDomain); err != nil {
		return fmt.Errorf("trust domain %q: %w", id.TrustDomain, err)
	}
	return nil
}
