package attestation

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/remote"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kinds of stored records.
var (
	kindBinding = kind.New[binding]("binding")      // by name
	kindAccount = kind.New[binding]("boundaccount") // a copy of the binding, by account.key
)

const awsKeyPrefix = "aws."

// account is a Kubernetes service account or an IAM role.
type account struct {
	Source         string `json:"source,omitempty"`
	Namespace      string `json:"namespace,omitempty"`
	ServiceAccount string `json:"serviceAccount,omitempty"`
	AWSRole        string `json:"awsRole,omitempty"`
}

func (a account) String() string {
	if a.AWSRole != "" {
		return a.AWSRole
	}
	return fmt.Sprintf("service account %s/%s of source %s", a.Namespace, a.ServiceAccount, a.Source)
}

// key identifies the account. It omits the path of an IAM role, because STS does not report it. A
// role's name is unique within its AWS account, ignoring case.
func (a account) key() string {
	if prefix, _, isRole := strings.Cut(a.AWSRole, "/"); isRole {
		return fmt.Sprintf("%s%x", awsKeyPrefix, sha256.Sum256([]byte(prefix+"/"+strings.ToLower(path.Base(a.AWSRole)))))
	}
	return fmt.Sprintf("kubernetes.%x", sha256.Sum256(fmt.Appendf(nil, "%q", []string{a.Source, a.Namespace, a.ServiceAccount})))
}

// verifier names the API that checks the account's proofs.
func (a account) verifier() string {
	if a.AWSRole != "" {
		return stsVerifier
	}
	return "source " + a.Source
}

// mapping gives an account an identity.
type mapping struct {
	Account account       `json:"account"`
	Role    identity.Role `json:"role"`
	// Identity is the name of the service or caller. It is empty for other roles.
	Identity string `json:"identity,omitempty"`
}

// binding is a stored mapping.
type binding struct {
	Name string `json:"name"`
	// ID is written into certificates. It is revoked when the mapping is changed or deleted.
	ID string `json:"id"`
	mapping
	UpdatedBy string `json:"updatedBy,omitempty"`
}

var memberRoles = []identity.Role{identity.Relay, identity.Gateway, identity.Agent, identity.Prober}

func parseSpec(spec *pb.BindingSpec) (m mapping, err error) {
	switch k := spec.GetKubernetes(); {
	case k != nil:
		m.Account = account{Source: k.GetSource(), Namespace: k.GetNamespace(), ServiceAccount: k.GetServiceAccount()}
		labels := append(strings.Split(k.GetServiceAccount(), "."), k.GetSource(), k.GetNamespace())
		if slices.ContainsFunc(labels, func(s string) bool { return !naming.IsDNSLabel(s) }) {
			return m, errcode.New(errcode.Invalid, "set the source, namespace and service account to names of lowercase letters, digits and hyphens", "invalid %s", m.Account)
		}
	case spec.GetAccount() == nil:
		return m, errcode.New(errcode.Invalid, "set kubernetes or awsRole", "the binding has no account")
	case !rolePattern().MatchString(spec.GetAwsRole()):
		return m, errcode.New(errcode.Invalid, "use the form arn:aws:iam::ACCOUNT:role/NAME", "invalid role ARN %q", spec.GetAwsRole())
	default:
		m.Account.AWSRole = spec.GetAwsRole()
	}
	switch id := spec.GetIdentity().(type) {
	case *pb.BindingSpec_Service:
		m.Role, m.Identity = identity.Service, id.Service
		return m, naming.CheckServiceName(id.Service)
	case *pb.BindingSpec_Caller:
		m.Role, m.Identity = identity.Caller, id.Caller
		return m, errcode.Wrap(errcode.Invalid, "", identity.CheckName(id.Caller))
	}
	if m.Role = identity.Role(spec.GetRole()); !slices.Contains(memberRoles, m.Role) {
		return m, errcode.New(errcode.Invalid, "set a service, a caller, or the role relay, gateway, agent or prober", "cannot bind the role %q", m.Role)
	}
	return m, nil
}

func (m mapping) spec() *pb.BindingSpec {
	spec := &pb.BindingSpec{Account: &pb.BindingSpec_AwsRole{AwsRole: m.Account.AWSRole}, Identity: &pb.BindingSpec_Role{Role: string(m.Role)}}
	if a := m.Account; a.AWSRole == "" {
		spec.Account = &pb.BindingSpec_Kubernetes{Kubernetes: &pb.KubernetesAccount{Source: a.Source, Namespace: a.Namespace, ServiceAccount: a.ServiceAccount}}
	}
	switch m.Role {
	case identity.Service:
		spec.Identity = &pb.BindingSpec_Service{Service: m.Identity}
	case identity.Caller:
		spec.Identity = &pb.BindingSpec_Caller{Caller: m.Identity}
	}
	return spec
}

// SetBinding stores a binding, and returns "created", "updated" or "unchanged". Its source need not
// exist yet.
func (s *Service) SetBinding(ctx context.Context, name string, spec *pb.BindingSpec, dryRun bool) (string, error) {
	if err := identity.CheckName(name); err != nil {
		return "", errcode.Wrap(errcode.Invalid, "", err)
	}
	m, err := parseSpec(spec)
	if err != nil {
		return "", err
	}
	st := s.enrollment.Store
	old, version, exists, err := records.Get(ctx, st, kindBinding, name)
	if err != nil {
		return "", err
	}
	if exists && old.mapping == m && !s.isRevoked(old) {
		return "unchanged", nil
	}
	holder, accountVersion, bound, err := records.Get(ctx, st, kindAccount, m.Account.key())
	if err != nil {
		return "", err
	}
	if bound && holder.Name != name {
		return "", errcode.New(errcode.Exists, "update that binding, or run: fairlead identity unbind "+holder.Name, "%s already has the binding %s", m.Account, holder.Name)
	}
	var tx records.Tx
	if m.Identity != "" {
		if err := s.enrollment.Reserve(ctx, &tx, m.Role, m.Identity); err != nil {
			return "", err
		}
	}
	b := binding{Name: name, ID: strings.ToLower(ulid.Make().String()), mapping: m, UpdatedBy: identity.PeerFromContext(ctx).ID.Name}
	records.Put(&tx, kindBinding, name, version, b)
	records.Put(&tx, kindAccount, m.Account.key(), accountVersion, b)
	result := "created"
	if exists {
		result = "updated"
	}
	if exists && old.Account.key() != m.Account.key() {
		tx.Add(old.releaseAccount())
	}
	switch {
	case dryRun:
		return result, nil
	case exists:
		err = s.commitAndRevoke(ctx, tx, old, "updated")
	default:
		err = tx.Commit(ctx, st)
	}
	if err == nil {
		s.log.Info("binding "+result, "binding", name, "account", m.Account.String(), "role", m.Role, "name", m.Identity, "by", b.UpdatedBy)
	}
	return result, err
}

// releaseAccount returns the write that frees b's account. The check of b's version protects it.
func (b binding) releaseAccount() store.Write {
	return store.Write{Key: store.Key{Kind: kindAccount.Name, Name: b.Account.key()}, Unconditional: true, Delete: true}
}

// DeleteBinding deletes a binding and revokes its certificates.
func (s *Service) DeleteBinding(ctx context.Context, name string) error {
	old, version, exists, err := records.Get(ctx, s.enrollment.Store, kindBinding, name)
	if err != nil {
		return err
	}
	if !exists {
		return errcode.New(errcode.NotFound, "to list bindings, run: fairlead identity bindings", "binding %q not found", name)
	}
	tx := records.Tx{Transaction: store.Transaction{Essential: true}}
	tx.Delete(kindBinding, name, version)
	tx.Add(old.releaseAccount())
	return s.commitAndRevoke(ctx, tx, old, "deleted")
}

func (s *Service) commitAndRevoke(ctx context.Context, tx records.Tx, old binding, change string) error {
	return s.enrollment.RevokeInTransaction(ctx, identity.Binding, old.ID, "binding "+old.Name+" was "+change, func(writes ...store.Write) error {
		tx.Add(writes...)
		return tx.Commit(ctx, s.enrollment.Store)
	})
}

// isRevoked is true for a binding that was deleted, and then restored from a backup.
func (s *Service) isRevoked(b binding) bool {
	return s.enrollment.Revocations.Contains(identity.ID{Role: identity.Binding, Name: b.ID})
}

func (s *Service) bindingFor(ctx context.Context, a account) (binding, error) {
	b, _, found, err := records.Get(ctx, s.enrollment.Store, kindAccount, a.key())
	if err == nil && (!found || s.isRevoked(b)) {
		err = refuse(errcode.Forbidden, ReasonNotBound, "create one with `fairlead identity bind`", "%s has no binding", a)
	}
	return b, err
}

// ListBindings returns all bindings, with the faults that this replica has seen.
func (s *Service) ListBindings(ctx context.Context) (out []*pb.Binding, _ error) {
	all, err := records.List(ctx, s.enrollment.Store, kindBinding, "")
	for _, b := range all {
		m := &pb.Binding{Name: b.Name, Spec: b.spec(), UpdatedBy: b.UpdatedBy}
		if fault := s.faultOf(ctx, b); fault != nil {
			reason, remedy := remote.Describe(fault)
			m.Problems = []*pb.IntegrationProblem{{Reason: string(reason), Message: fault.Error(), Remedy: remedy}}
		}
		out = append(out, m)
	}
	return out, err
}

// BoundIdentities lists the services and callers that have a binding. The IDs have no trust domain.
func (s *Service) BoundIdentities(ctx context.Context) (ids []identity.ID, _ error) {
	all, err := records.List(ctx, s.enrollment.Store, kindBinding, "")
	for _, b := range all {
		if b.Identity != "" {
			ids = append(ids, identity.ID{Role: b.Role, Name: b.Identity})
		}
	}
	return ids, err
}

func (s *Service) faultOf(ctx context.Context, b binding) error {
	if s.isRevoked(b) {
		return remote.Errorf(remote.Misconfigured, "bind it again, or unbind it", "the binding is revoked, probably because it was restored from a backup")
	}
	if b.Account.Source != "" {
		if _, err := s.clusterConfig(ctx, b.Account.Source); err != nil {
			return err
		}
	}
	fault, _ := s.faults.Load(b.Account.verifier())
	err, _ := fault.(error)
	return err
}

// IsBound reports whether a binding gives an account the identity of the named service.
func IsBound(ctx context.Context, st store.Store, service string) (bool, error) {
	bindings, err := records.List(ctx, st, kindBinding, "")
	return slices.ContainsFunc(bindings, func(b binding) bool { return b.Role == identity.Service && b.Identity == service }), err
}
