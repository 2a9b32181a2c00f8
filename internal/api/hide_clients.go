package api

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// hideClients edits a response that lists the clients of a service or the users of a secret or volume, so that it names only
// the workloads that the caller may read. The others stay in the list, because they can delay or prevent a change.
func (p *permissions) hideClients(ctx context.Context, response proto.Message) {
	eachMessage(response, func(m proto.Message) {
		switch m := m.(type) {
		case *pb.ViewSubscriber:
			m.Subscriber = p.shownIdentity(ctx, m.GetSubscriber())
		case *pb.SubscriberStatus:
			m.Name = p.shownName(ctx, m.GetRole(), m.GetName())
		case *pb.Router:
			m.Name = p.shownName(ctx, m.GetRole(), m.GetName())
		case *pb.PendingStop:
			names := m.GetClientNames()
			m.ClientNames = nil
			for _, id := range names {
				m.ClientNames = append(m.ClientNames, p.shownIdentity(ctx, id))
				m.Message = strings.ReplaceAll(m.GetMessage(), id, p.shownIdentity(ctx, id))
			}
		case *pb.VolumeStatus:
			m.Workloads = wire.MapSlice(m.GetWorkloads(), func(name string) string { return p.shownName(ctx, string(identity.Service), name) })
		case *pb.SecretUser:
			if !p.canRead(ctx, m.GetService()) {
				m.Service, m.Revision = workload.HiddenText, ""
			}
		}
	})
}

// shownName hides the workload in a client's name, unless the caller may read it. A client is a service with its own
// identity, or has the name MACHINE or MACHINE/WORKLOAD.
func (p *permissions) shownName(ctx context.Context, role, name string) string {
	if role == string(identity.Service) && !p.canRead(ctx, name) {
		return workload.HiddenText
	}
	if machine, workloadName, found := strings.Cut(name, "/"); found && !p.canRead(ctx, workloadName) {
		return machine + "/" + workload.HiddenText
	}
	return name
}

// shownIdentity is shownName for ROLE/NAME.
func (p *permissions) shownIdentity(ctx context.Context, id string) string {
	if role, name, found := strings.Cut(id, "/"); found {
		return role + "/" + p.shownName(ctx, role, name)
	}
	return id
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
