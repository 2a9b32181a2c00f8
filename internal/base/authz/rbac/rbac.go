// Package rbac decides what users may do. A [Grant] gives a user a [Role] for some or all services,
// and a role is a set of permissions. Each RPC declares the permission that it requires.
// Anything that is not granted is denied.
package rbac

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// Role is a named set of permissions. Each role includes the permissions of the roles before it.
type Role string

// User roles.
const (
	Viewer   Role = "viewer"
	Deployer Role = "deployer"
	Operator Role = "operator"
	Admin    Role = "admin"
)

// Roles returns all roles, from the least to the most privileged.
func Roles() []Role { return []Role{Viewer, Deployer, Operator, Admin} }

// Permission is a verb on a kind of resource, in the form RESOURCE.VERB.
type Permission string

// Permissions. Jobs and worker pools count as services.
const (
	ReadServices Permission = "services.read"
	ReadLogs     Permission = "logs.read"
	ReadQueues   Permission = "queues.read"
	ListSecrets  Permission = "secrets.list" // names and versions, not values
	ReadCluster  Permission = "cluster.read"

	DeployServices Permission = "services.deploy"
	ForwardPorts   Permission = "services.portForward" // connect to instances, whatever their caller policy
	ExecCommands   Permission = "services.exec"        // run commands in instances, and copy volumes
	WriteQueues    Permission = "queues.write"         // includes reading the payloads of tasks
	WriteSecrets   Permission = "secrets.write"
	ReadSecrets    Permission = "secrets.read" // pass a secret's values to a workload

	OperateServices Permission = "services.operate" // take instances out of rotation
	OperateCluster  Permission = "cluster.operate"
	ReadAudit       Permission = "audit.read"

	RunAsRoot        Permission = "services.runAsRoot"
	ConfigureCluster Permission = "cluster.configure"
	ManageIdentities Permission = "identities.manage" // join tokens, certificates, bindings and the CA
	ManageUsers      Permission = "users.manage"
	CreateBackups    Permission = "backups.create" // obtain the CA key and every secret
)

// addedPermissions lists the permissions that each role adds to those of the previous role.
var addedPermissions = map[Role][]Permission{
	Viewer:   {ReadServices, ReadLogs, ReadQueues, ListSecrets, ReadCluster},
	Deployer: {DeployServices, ForwardPorts, ExecCommands, WriteQueues, WriteSecrets, ReadSecrets},
	Operator: {OperateServices, OperateCluster, ReadAudit},
	Admin:    {RunAsRoot, ConfigureCluster, ManageIdentities, ManageUsers, CreateBackups},
}

// Permissions returns all permissions, sorted by name.
func Permissions() []Permission {
	return slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(addedPermissions))...)))
}

// LowestRole returns the least privileged role that has p, or "" if no role has it.
func (p Permission) LowestRole() Role {
	for role, added := range addedPermissions {
		if slices.Contains(added, p) {
			return role
		}
	}
	return ""
}

// Has reports whether the role includes p.
func (r Role) Has(p Permission) bool {
	lowest := slices.Index(Roles(), p.LowestRole())
	return lowest >= 0 && slices.Index(Roles(), r) >= lowest
}

// Grant gives a role for the services that match any of Services or belong to any of Owners. If both
// are empty, the grant is unscoped: it covers all services and the cluster itself.
type Grant struct {
	Role Role `json:"role"`
	// Services are names in which * matches any sequence of characters. They also match the names of
	// jobs, queues, secrets and volumes.
	Services []string `json:"services,omitempty"`
	// Owners are compared with the owner in a service's policy.
	Owners []string `json:"owners,omitempty"`
	// Domains, such as "pay.example.com", limit the host names that a scoped grant may add. See
	// [Grants.AllowHostName].
	Domains []string `json:"domains,omitempty"`
}

var (
	servicePattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9*][a-z0-9*._-]{0,127}$`) })
	domainPattern  = regexp.MustCompile(`^[a-z0-9][a-z0-9-]*(\.[a-z0-9][a-z0-9-]*)*$`)
)

// Validate returns an error if g has an unknown role or a malformed scope.
func (g Grant) Validate() error {
	if !slices.Contains(Roles(), g.Role) {
		return fmt.Errorf("unknown role %q: use viewer, deployer, operator or admin", g.Role)
	}
	if g.Role == Admin && g.Scoped() {
		return errors.New("the admin role applies to the whole cluster: use the operator role to limit a user to some services")
	}
	for _, pattern := range g.Services {
		if !servicePattern().MatchString(pattern) {
			return fmt.Errorf("invalid service pattern %q: use a name in which * matches any characters, such as payments-*", pattern)
		}
	}
	if len(g.Domains) > 0 && (!g.Scoped() || !g.Role.Has(DeployServices)) {
		return errors.New("domains apply only to a deployer or operator role that is limited to some services or owners")
	}
	for _, domain := range g.Domains {
		if !domainPattern.MatchString(domain) {
			return fmt.Errorf("invalid domain %q: use a lower-case DNS name such as pay.example.com, which includes the names under it", domain)
		}
	}
	if slices.Contains(g.Owners, "") {
		return errors.New("an owner must not be empty")
	}
	return nil
}

// Scoped reports whether g is limited to some services.
func (g Grant) Scoped() bool { return len(g.Services)+len(g.Owners) > 0 }

// String returns a description such as "operator for payments-*, owner team-a".
func (g Grant) String() string {
	if !g.Scoped() {
		return string(g.Role)
	}
	scopes := slices.Clone(g.Services)
	for _, owner := range g.Owners {
		scopes = append(scopes, "owner "+owner)
	}
	for _, domain := range g.Domains {
		scopes = append(scopes, "domain "+domain)
	}
	return string(g.Role) + " for " + strings.Join(scopes, ", ")
}

// Object is a service, job, queue, secret or volume. The zero Object is the cluster as a whole.
type Object struct{ Name, Owner string }

// ConfigMapPrefix turns the name of a ConfigMap into the name of the secret that stores it. Grants apply to
// the name without it.
const ConfigMapPrefix = "configmap."

func (g Grant) covers(o Object) bool {
	if !g.Scoped() {
		return true
	}
	o.Name = strings.TrimPrefix(o.Name, ConfigMapPrefix)
	return o.Name != "" && (slices.Contains(g.Owners, o.Owner) || slices.ContainsFunc(g.Services, func(pattern string) bool {
		matched, _ := path.Match(pattern, o.Name) // Validate rejects malformed patterns
		return matched
	}))
}

// Grants are all the grants of one user.
type Grants []Grant

// Allow reports whether a grant gives p for o.
func (gs Grants) Allow(p Permission, o Object) bool {
	return slices.ContainsFunc(gs, func(g Grant) bool { return g.Role.Has(p) && g.covers(o) })
}

// AllowHostName reports whether a grant lets the service o take a host name or wildcard. reserved lists
// the domains of all grants in the cluster. A scoped grant must list the closest of them that contains
// the name, and those that a wildcard matches. If there are none, it must list no domains at all.
func (gs Grants) AllowHostName(o Object, host string, reserved []string) bool {
	parent, wildcard := strings.CutPrefix(host, "*.")
	var closest string
	var matched []string
	for _, domain := range reserved {
		if strings.HasSuffix("."+host, "."+domain) && len(domain) > len(closest) {
			closest = domain
		} else if _, rest, _ := strings.Cut(domain, "."); wildcard && rest == parent {
			matched = append(matched, domain)
		}
	}
	return slices.ContainsFunc(gs, func(g Grant) bool {
		lacks := func(domain string) bool { return !slices.Contains(g.Domains, domain) }
		inScope := (!lacks(closest) || closest == "" && len(g.Domains) == 0) && !slices.ContainsFunc(matched, lacks)
		return g.Role.Has(DeployServices) && g.covers(o) && (!g.Scoped() || inScope)
	})
}

// AllowAny reports whether a grant gives p, regardless of its scope.
func (gs Grants) AllowAny(p Permission) bool {
	return slices.ContainsFunc(gs, func(g Grant) bool { return g.Role.Has(p) })
}

// AllowByOwner reports whether a grant gives p for the services of some owner.
func (gs Grants) AllowByOwner(p Permission) bool {
	return slices.ContainsFunc(gs, func(g Grant) bool { return g.Role.Has(p) && len(g.Owners) > 0 })
}

func (gs Grants) String() string {
	var all []string
	for _, g := range gs {
		all = append(all, g.String())
	}
	return cmp.Or(strings.Join(all, "; "), "no role")
}
