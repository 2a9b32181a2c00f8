package api

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// streamRecheckInterval limits how long a stream continues after its service gets another owner.
const streamRecheckInterval = time.Second

// authorizer is an interceptor that enforces the rules of package rbac on users. Any other peer
// must have a role to which package rpcauth gives the procedure.
type authorizer struct {
	store     *table.DB
	registry  image.Client
	artifacts *artifact.Store
	state     *state.Reader // may be nil
}

func (a authorizer) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		rule, isUser, err := userRule(identity.PeerFromContext(ctx), req.Spec().Procedure)
		if err == nil {
			err = checkNothingHidden(req.Any().(proto.Message)) // also on the local socket, which has no user
		}
		if err != nil {
			return nil, err
		} else if !isUser {
			return next(ctx, req)
		}
		user := a.permissions(ctx)
		if err := user.authorize(ctx, rule, req.Any()); err != nil {
			return nil, err
		}
		resp, err := next(a.scopeArtifacts(ctx), req)
		if err == nil && !user.deploysAnything() {
			user.hideCredentials(ctx, resp.Any().(proto.Message), "")
			user.hideClients(ctx, resp.Any().(proto.Message))
		}
		if err != nil || rule.Scope != rpcauth.FilteredScope {
			return resp, user.hideUsers(ctx, err)
		}
		return resp, user.filter(ctx, rule.Permission, resp.Any().(proto.Message).ProtoReflect())
	}
}

func (a authorizer) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		rule, isUser, err := userRule(identity.PeerFromContext(ctx), conn.Spec().Procedure)
		if err != nil {
			return err
		} else if !isUser {
			return next(ctx, conn)
		}
		if err := a.permissions(ctx).checkRole(rule.Permission); err != nil {
			if request := sessionRequest(conn.Spec().Procedure); request != nil {
				_ = conn.Receive(request) // for the audit record
			}
			return err
		}
		err = next(a.scopeArtifacts(ctx), &authorizedStream{StreamingHandlerConn: conn, authorize: func(request any) error {
			return a.permissions(ctx).authorize(ctx, rule, request)
		}})
		return a.permissions(ctx).hideUsers(ctx, err)
	}
}

// sessionRequest returns an empty request if the procedure opens a session with an instance, and otherwise nil.
func sessionRequest(procedure string) proto.Message {
	switch procedure {
	case fairleadv1connect.ExecAPIServiceExecProcedure:
		return &fairleadv1.ExecRequest{}
	case fairleadv1connect.ServiceAPIServicePortForwardProcedure:
		return &fairleadv1.PortForwardRequest{}
	}
	return nil
}

// scopeArtifacts hides the uploaded programs and images of the workloads that the user in ctx may not deploy.
func (a authorizer) scopeArtifacts(ctx context.Context) context.Context {
	user := a.permissions(ctx)
	if user.deploysAnything() {
		return ctx
	}
	return a.artifacts.WithScope(ctx, user.name, func(workload string) bool {
		allowed, _ := user.allows(ctx, rbac.DeployServices, workload) // it is not after an error
		return allowed
	})
}

func (a authorizer) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// authorizedStream authorizes the first request of a stream, and repeats that while messages pass.
type authorizedStream struct {
	connect.StreamingHandlerConn
	authorize func(request any) error

	mu        sync.Mutex // Send and Receive may overlap
	request   any
	checkedAt time.Time
}

func (s *authorizedStream) Receive(m any) error {
	if err := s.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return s.check(m)
}

func (s *authorizedStream) Send(m any) error {
	if err := s.check(nil); err != nil {
		return err
	}
	return s.StreamingHandlerConn.Send(m)
}

func (s *authorizedStream) check(received any) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.request == nil {
		s.request, s.checkedAt = received, time.Time{}
	}
	if time.Since(s.checkedAt) >= streamRecheckInterval {
		if err := s.authorize(s.request); err != nil {
			return err
		}
		s.checkedAt = time.Now()
	}
	return nil
}

// permissions evaluates one caller's grants during one request. It is not safe for concurrent use.
type permissions struct {
	authorizer
	name   string
	grants rbac.Grants
	owners map[string]string // by service; filled on demand
}

func (a authorizer) permissions(ctx context.Context) *permissions {
	peer := identity.PeerFromContext(ctx)
	return &permissions{authorizer: a, name: peer.ID.Name, grants: peer.Grants(), owners: map[string]string{}}
}

// authorize returns an [errcode.Forbidden] error unless the caller may send the request.
func (p *permissions) authorize(ctx context.Context, rule rpcauth.MethodRule, request any) error {
	name := stringField(request, rule.Field)
	var err error
	switch {
	case rule.Scope == rpcauth.ClusterScope:
		err = p.check(ctx, rule.Permission, "")
	case rule.Scope != rpcauth.ObjectScope && name == "":
		err = p.checkRole(rule.Permission)
	case rule.Field == "run":
		err = p.check(ctx, rule.Permission, objectOf(rule, request))
	default:
		err = p.check(ctx, rule.Permission, name)
	}
	if _, ok := request.(*fairleadv1.WatchDeploymentRequest); ok && err != nil && p.grants.AllowByOwner(rule.Permission) {
		// A deleted service has no owner, but its owner must receive the result of the deletion.
		if source, lookupErr := ownership.Owner(ctx, p.store, name); lookupErr == nil && source == "" {
			return nil
		}
	}
	switch request.(type) {
	case *fairleadv1.DeployRequest, *fairleadv1.RegisterRequest: // these create the service
	default:
		if err == nil && rule.ChangesService() {
			err = p.checkVacantName(ctx, name, false)
		}
	}
	if err != nil {
		return err
	}
	return p.checkContents(ctx, request)
}

// allows reports whether the caller has a permission for the named object, or for the whole cluster
// if name is empty. It reads the store only if the answer depends on the object's owner.
func (p *permissions) allows(ctx context.Context, permission rbac.Permission, name string) (bool, error) {
	name, _, _ = strings.Cut(name, "/") // a job's queues are named JOB/NAME
	if p.grants.Allow(permission, rbac.Object{Name: name}) {
		return true, nil
	}
	if !p.grants.AllowByOwner(permission) {
		return false, nil
	}
	owner, err := p.owner(ctx, strings.TrimPrefix(name, rbac.ConfigMapPrefix))
	return err == nil && p.grants.Allow(permission, rbac.Object{Name: name, Owner: owner}), err
}

// owner returns the owner in the named service's policy, or "".
func (p *permissions) owner(ctx context.Context, name string) (string, error) {
	if owner, ok := p.owners[name]; ok {
		return owner, nil
	}
	owner, err := policyOwner(ctx, p.store, name)
	if err == nil {
		p.owners[name] = owner
	}
	return owner, err
}

func policyOwner(ctx context.Context, st store.Store, name string) (string, error) {
	if (store.Key{Kind: policy.Kind.Name, Name: name}).Validate() != nil {
		return "", nil
	}
	p, _, _, err := records.Get(ctx, st, policy.Kind, name)
	return p.Owner, err
}

func (p *permissions) check(ctx context.Context, permission rbac.Permission, name string) error {
	if ok, err := p.allows(ctx, permission, name); ok || err != nil {
		return err
	}
	if name == "" {
		return p.denied(permission, wholeCluster)
	}
	return p.denied(permission, "for "+name)
}

// checkRole returns an error unless the caller has the permission for at least some objects.
func (p *permissions) checkRole(permission rbac.Permission) error {
	if p.grants.AllowAny(permission) {
		return nil
	}
	return p.denied(permission, "for any service")
}

// objectOf returns the service, job, queue or secret that a request concerns. A run belongs to its job.
func objectOf(rule rpcauth.MethodRule, request any) string {
	name := stringField(request, cmp.Or(rule.Field, "service"))
	if rule.Field == "run" && job.IsRunName(name) {
		return job.JobOf(name)
	}
	return name
}

const wholeCluster = "for the whole cluster"

func (p *permissions) denied(permission rbac.Permission, scope string) *errcode.Error {
	var request string
	switch {
	case !p.grants.AllowAny(permission):
		request = fmt.Sprintf("for the %s role", permission.LowestRole())
	case scope == wholeCluster:
		request = fmt.Sprintf("for the %s role without a scope", permission.LowestRole())
	default:
		request = "to extend the scope of your role"
	}
	hint := fmt.Sprintf("ask an administrator %s; you have: %s", request, p.grants)
	return errcode.New(errcode.Forbidden, hint, "%s does not have the permission %s %s", p.name, permission, scope).
		WithReason(errcode.ReasonPermissionDenied)
}

// filter removes from the lists in response the items that the caller may not see. An item belongs to
// the object in its service or name field, and otherwise to the cluster.
func (p *permissions) filter(ctx context.Context, permission rbac.Permission, response protoreflect.Message) (err error) {
	response.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if !field.IsList() || field.Message() == nil {
			return true
		}
		nameField := "service"
		if field.Message().Fields().ByName("service") == nil {
			nameField = "name"
		}
		items, kept := value.List(), 0
		for i := range items.Len() {
			var visible bool
			if visible, err = p.allows(ctx, permission, stringField(items.Get(i).Message().Interface(), nameField)); err != nil {
				return false
			} else if visible {
				items.Set(kept, items.Get(i))
				kept++
			}
		}
		items.Truncate(kept)
		return true
	})
	return err
}

// stringField returns the named field of a protobuf message, or "" if it is missing or is a message.
func stringField(message any, name string) string {
	m, ok := message.(proto.Message)
	if !ok {
		return ""
	}
	field := m.ProtoReflect().Descriptor().Fields().ByName(protoreflect.Name(name))
	if field == nil || field.Message() != nil {
		return ""
	}
	return m.ProtoReflect().Get(field).String()
}
