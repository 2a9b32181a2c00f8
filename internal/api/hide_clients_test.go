package api

import (
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestAuthorize_ClientsOutsideTheScopeHaveNoName(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	ctx := asUser(w.ctx, payDeployer)
	for _, m := range []proto.Message{
		&pb.GetStatusResponse{Subscribers: []*pb.ViewSubscriber{{Subscriber: "host/h1/shop"}, {Subscriber: "service/shop"}, {Subscriber: "host/h1/pay-web"}}},
		&pb.GetStatusResponse{Stops: []*pb.PendingStop{{ClientNames: []string{"agent/m/shop", "service/pay-web"}, Message: "waits for agent/m/shop"}}},
		&pb.ListSubscribersResponse{Subscribers: []*pb.SubscriberStatus{{Role: "host", Name: "h1/shop"}, {Role: "service", Name: "pay-web"}}},
		&pb.ListRoutersResponse{Routers: []*pb.Router{{Role: "service", Name: "shop"}, {Role: "agent", Name: "m/pay-web"}}},
		&pb.ListVolumesResponse{Volumes: []*pb.VolumeStatus{{Name: "pay-data", Workloads: []string{"pay-web", "shop"}}}},
		&pb.Secret{Users: []*pb.SecretUser{{Service: "shop", Revision: "shop-00001"}, {Service: "pay-web"}}},
	} {
		w.api.resources.authorizer.permissions(ctx).hideClients(ctx, m)
		if text := string(audit.Redact(m)); strings.Contains(text, "shop") || !strings.Contains(text, "pay-web") {
			t.Errorf("the user sees %s", text)
		}
	}
}

func TestAuthorize_RefusalNamesNoWorkloadOutsideTheScope(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	ctx := asUser(w.ctx, payDeployer)
	user := w.api.resources.authorizer.permissions(ctx)
	for _, name := range []string{"pay-web", "shop"} {
		secret := "pay-key-" + strconv.Itoa(len(name))
		w.mustApply(&pb.ApplyResourcesRequest{
			Secrets: []*pb.SetSecretRequest{{Name: secret, Values: map[string][]byte{"value": []byte("x")}}},
			Deploys: []*pb.DeployRequest{{Service: name, Template: &pb.Template{Command: []string{"run"}, Secrets: []*pb.SecretRef{{Name: secret, Env: "KEY"}}}}},
		})
		_, err := w.api.deps.Secrets.Delete(ctx, secret)
		if err = user.hideUsers(ctx, err); errcode.CodeOf(err) != errcode.Conflict || strings.Contains(err.Error(), name) != (name == "pay-web") {
			t.Errorf("a secret that %s uses: %v", name, err)
		}
	}
}

func TestAudit_RecordsNoCredentialsOfACommand(t *testing.T) {
	t.Parallel()
	req := &pb.ExecRequest{Command: &pb.ExecCommand{Arguments: []string{"env", "PGPASSWORD=plum", "psql", "--password", "plum"}}}
	if text := string(audit.Redact(withoutCredentials(req))); strings.Contains(text, "plum") || !strings.Contains(text, "psql") {
		t.Errorf("the record has %s", text)
	}
	if req.GetCommand().GetArguments()[4] != "plum" {
		t.Error("the request was changed")
	}
}
