package api

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// hideClients edits a response that lists the clients of a service or the users of a secret, so that it names only
// the workloads that the caller may read. The others stay in the list, because they can delay or prevent a change.
func (p *permissions) hideClients(ctx context.Context, response proto.Message) {
	mayRead := func(workload string) bool {
		allowed, _ := p.allows(ctx, rbac.ReadServices, workload) // false after an error
		return allowed
	}
	// A client is a service with its own identity, or has the name MACHINE or MACHINE/WORKLOAD.
	shownName := func(role, name string) string {
		if role == string(identity.Service) && !mayRead(name) {
			return workload.HiddenText
		}
		if machine, workloadName, found := strings.Cut(name, "/"); found && !mayRead(workloadName) {
			return machine + "/" + workload.HiddenText
		}
		return name
	}
	shownIdentity := func(id string) string {
		if role, name, found := strings.Cut(id, "/"); found {
			return role + "/" + shownName(role, name)
		}
		return id
	}
	eachMessage(response, func(m proto.Message) {
		switch m := m.(type) {
		case *pb.ViewSubscriber:
			m.Subscriber = shownIdentity(m.GetSubscriber())
		case *pb.SubscriberStatus:
			m.Name = shownName(m.GetRole(), m.GetName())
		case *pb.Router:
			m.Name = shownName(m.GetRole(), m.GetName())
		case *pb.PendingStop:
			names := m.GetClientNames()
			m.ClientNames = nil
			for _, id := range names {
				m.ClientNames = append(m.ClientNames, shownIdentity(id))
				m.Message = strings.ReplaceAll(m.GetMessage(), id, shownIdentity(id))
			}
		case *pb.SecretUser:
			if !mayRead(m.GetService()) {
				m.Service, m.Revision = workload.HiddenText, ""
			}
		}
	})
}

// eachMessage calls visit for m and the messages in it, apart from those in maps.
func eachMessage(m proto.Message, visit func(proto.Message)) {
	visit(m)
	for field, v := range m.ProtoReflect().Range {
		switch {
		case field.Message() == nil, field.IsMap():
		case field.IsList():
			for i := range v.List().Len() {
				eachMessage(v.List().Get(i).Message().Interface(), visit)
			}
		default:
			eachMessage(v.Message().Interface(), visit)
		}
	}
}
