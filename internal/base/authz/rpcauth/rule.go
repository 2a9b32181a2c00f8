package rpcauth

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
)

// Scope selects the grants that can satisfy a [MethodRule].
type Scope int

const (
	// ClusterScope requires an unscoped grant.
	ClusterScope Scope = iota
	// ObjectScope requires a grant that covers the object named in the request.
	ObjectScope
	// FilteredScope accepts any grant. The response includes only the objects that the user's grants
	// cover. If the request names an object, the rule is the same as with ObjectScope.
	FilteredScope
	// AnyScope accepts any grant. The request names no object, or the handler checks it.
	AnyScope
)

// AuditLevel selects the calls that get their own audit record.
type AuditLevel int

const (
	// AuditNone only counts denials, by actor and minute.
	AuditNone AuditLevel = iota
	// AuditCalls records every authorized call.
	AuditCalls
	// AuditAttempts also records denied calls.
	AuditAttempts
)

// MethodRule is the option "rule" of an RPC, with its defaults applied. options.proto describes the
// fields. An RPC without the option belongs to a node protocol, and has the zero rule.
type MethodRule struct {
	Permission rbac.Permission // empty if users cannot call the RPC
	Scope      Scope
	Field      string
	Audit      AuditLevel

	ReadOnly bool
	Forward  bool // a standby forwards it to the leader
	Waits    bool
}

// ChangesService reports whether the RPC changes the service that its request names.
func (r MethodRule) ChangesService() bool { return r.Field == "service" && r.Audit != AuditNone }

// RuleFor returns the rule of a procedure such as "/fairlead.v1.JobAPIService/GetJob". The leading
// slash is optional. forUsers reports whether users can call the procedure.
func RuleFor(procedure string) (_ MethodRule, forUsers bool) {
	r := methodRules()[strings.TrimPrefix(procedure, "/")]
	return r, r.Permission != ""
}

// UserProcedures returns the sorted names of the RPCs that users can call, without a leading slash.
func UserProcedures() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(methodRules())), func(name string) bool {
		return methodRules()[name].Permission == ""
	})
}

var methodRules = sync.OnceValue(func() map[string]MethodRule {
	all := map[string]MethodRule{}
	protoregistry.GlobalFiles.RangeFilesByPackage("fairlead.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			service := f.Services().Get(i)
			for j := range service.Methods().Len() {
				if m := service.Methods().Get(j); proto.HasExtension(m.Options(), pb.E_Rule) {
					all[string(service.FullName())+"/"+string(m.Name())] = newMethodRule(m)
				}
			}
		}
		return true
	})
	return all
})

func newMethodRule(m protoreflect.MethodDescriptor) MethodRule {
	o := proto.GetExtension(m.Options(), pb.E_Rule).(*pb.MethodRule)
	r := MethodRule{
		Permission: rbac.Permission(o.GetPermission()), Field: o.GetField(), ReadOnly: o.GetReadOnly(),
		Forward: !o.GetAnyReplica(), Waits: o.GetWaits() || m.IsStreamingServer() || m.IsStreamingClient(),
	}
	switch scope := o.GetScope(); {
	case scope == pb.MethodRule_SCOPE_FILTERED:
		r.Scope = FilteredScope
	case scope == pb.MethodRule_SCOPE_ANY:
		r.Scope = AnyScope
	case scope == pb.MethodRule_SCOPE_UNSPECIFIED && r.Field != "":
		r.Scope = ObjectScope
	}
	switch audit := o.GetAudit(); {
	case audit == pb.MethodRule_AUDIT_ATTEMPTS:
		r.Audit = AuditAttempts
	case audit == pb.MethodRule_AUDIT_UNSPECIFIED && !r.ReadOnly:
		r.Audit = AuditCalls
	}
	return r
}
