//go:build cloud

package autoscaling

import (
	"log/slog"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll/awspolltest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestAutoScaling_WithMoto(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	m := awstest.Start(t)
	m.Setenv(t)
	m.EnforceIAM(t, "../../../../deploy/iam/autoscaling-source.json")
	web, api := m.CreateGroup(t, "g", "web", 8080, 2), m.CreateGroup(t, "other", "api", 9090, 1)
	queue := m.CreateQueue(t, "fairlead-groups")
	p, err := New(&pb.AutoScalingSource{QueueUrl: queue, Interval: durationpb.New(time.Hour)}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	r := awspolltest.Run(t, p)
	r.Expect("web "+web[0].Address, "web "+web[1].Address, "api "+api[0].Address)
	if i := r.Instance(web[0].ID); i.Name != "g/"+web[0].ID || i.Zone != "us-east-1a" || i.Revision != "g:1" {
		t.Errorf("got instance %+v", i)
	}

	m.Query(t, "autoscaling:TerminateInstanceInAutoScalingGroup", "InstanceId", web[1].ID, "ShouldDecrementDesiredCapacity", "true")
	m.JSON(t, "sqs:SendMessage", map[string]string{"QueueUrl": queue, "MessageBody": notification}, nil)
	r.Expect("web "+web[0].Address, "api "+api[0].Address)

	m.Query(t, "autoscaling:DeleteTags", "Tags.member.1.ResourceId", "other", "Tags.member.1.ResourceType", "auto-scaling-group",
		"Tags.member.1.Key", "fairlead.dev/service")
	r.Relist <- struct{}{}
	r.Expect("web " + web[0].Address)

	m.EnforceIAM(t)
	m.JSON(t, "sqs:SendMessage", map[string]string{"QueueUrl": queue, "MessageBody": "{}"}, nil) // ends the long poll
	r.Relist <- struct{}{}
	r.Expect("web "+web[0].Address, "problem PermissionDenied", "problem PermissionDenied queue "+queue)
}
