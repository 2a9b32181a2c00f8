//go:build cloud

package ecs

import (
	"log/slog"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll/awspolltest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest/ecstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestECS_WithMoto(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	const policy = "../../../../deploy/iam/ecs-source.json"
	m := awstest.Start(t)
	m.Setenv(t)
	m.EnforceIAM(t, policy)
	cluster := ecstest.NewCluster(t, m, "prod")
	first := cluster.RunTasks(t, "web", 8080, 1)[0]
	run := func(t *testing.T, spec *pb.ECSSource) *awspolltest.Reporter {
		spec.Interval = durationpb.New(time.Hour) // so that only events and requests cause changes
		p, err := New(spec, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return awspolltest.Run(t, p)
	}

	t.Run("events", func(t *testing.T) {
		r := run(t, &pb.ECSSource{Cluster: "prod", QueueUrl: cluster.QueueURL})
		r.Expect("web " + first.Address)
		second := cluster.RunTasks(t, "api", 9090, 1)[0]
		r.Expect("web "+first.Address, "api "+second.Address)
		cluster.StopTask(t, second)
		r.Expect("web " + first.Address)
	})
	t.Run("missing permission", func(t *testing.T) {
		r := run(t, &pb.ECSSource{Cluster: "prod"})
		r.Expect("web " + first.Address)
		m.EnforceIAM(t)
		r.Relist <- struct{}{}
		r.Expect("web "+first.Address, "problem PermissionDenied")
		m.EnforceIAM(t, policy)
		r.Expect("web " + first.Address)
	})
	t.Run("wrong secret", func(t *testing.T) {
		t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
		run(t, &pb.ECSSource{Cluster: "prod"}).Expect("problem CredentialsInvalid")
	})
	t.Run("unknown cluster", func(t *testing.T) {
		run(t, &pb.ECSSource{Cluster: "typo"}).Expect("problem NotFound")
	})
	t.Run("unknown queue", func(t *testing.T) {
		queue := cluster.QueueURL + "-typo"
		run(t, &pb.ECSSource{Cluster: "prod", QueueUrl: queue}).Expect("web "+first.Address, "problem NotFound queue "+queue)
	})
	t.Run("unreachable", func(t *testing.T) {
		run(t, &pb.ECSSource{Cluster: "prod", Aws: &pb.AWSAccess{Endpoint: "http://127.0.0.1:1"}}).Expect("problem Unreachable")
	})
	t.Run("host mode", func(t *testing.T) {
		_, subnet := m.CreateSubnet(t)
		host := m.Query(t, "ec2:RunInstances", "ImageId", "ami-12345678", "MinCount", "1", "MaxCount", "1", "SubnetId", subnet)
		m.JSON(t, "ecs:CreateCluster", object{"clusterName": "hosts"}, nil)
		m.JSON(t, "ecs:RegisterContainerInstance", object{"cluster": "hosts", "instanceIdentityDocument": `{"instanceId":"` + host.Get("instanceId") + `"}`}, nil)
		m.JSON(t, "ecs:RegisterTaskDefinition", object{"family": "legacy", "networkMode": "host", "containerDefinitions": []object{{
			"name": "app", "image": "app", "memory": 128, "dockerLabels": object{"fairlead.dev/service": "legacy", "fairlead.dev/port": "81"},
		}}}, nil)
		m.JSON(t, "ecs:RunTask", object{"cluster": "hosts", "taskDefinition": "legacy", "count": 1, "launchType": "EC2"}, nil)
		run(t, &pb.ECSSource{Cluster: "hosts"}).Expect("legacy " + host.Get("privateIpAddress") + ":81")
	})
}
