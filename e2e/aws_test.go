//go:build cloud

package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest/ecstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestAWS_ServiceSpansECSAndAutoScaling(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	m := awstest.Start(t)
	m.Setenv(t)
	policies := []string{"../deploy/iam/ecs-source.json", "../deploy/iam/autoscaling-source.json"}
	m.EnforceIAM(t, policies...)
	cluster := ecstest.NewCluster(t, m, "prod")
	task, vm := cluster.RunTasks(t, "payments", 8080, 1)[0], m.CreateGroup(t, "payments", "payments", 8080, 1)[0]

	w := newFixture(t)
	serve := func(address string) {
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, address) })}
		go server.Serve(l)
		t.Cleanup(func() { server.Close() })
	}
	// responders returns the addresses that answer a series of requests, and the statuses of failures.
	responders := func() []string {
		seen := map[string]bool{}
		for range 50 {
			code, body, _, _ := w.tryGet("payments", "/")
			if code != http.StatusOK {
				body = fmt.Sprint(code)
			}
			seen[body] = true
		}
		return slices.Sorted(maps.Keys(seen))
	}
	awaitResponders := func(want ...string) {
		t.Helper()
		slices.Sort(want)
		eventually(t, fmt.Sprint("requests reach exactly ", want), func() bool { return slices.Equal(responders(), want) })
	}
	awaitSourceList := func(text string, present bool) {
		t.Helper()
		eventually(t, fmt.Sprintf("%q is in the source list: %t", text, present), func() bool {
			return strings.Contains(w.must("get", "sources").stdout, text) == present
		})
	}
	serve(task.Address)
	serve(vm.Address)
	up := w.up()

	w.must("set", "source/tasks", "ecs.aws.region="+awstest.Region, "ecs.cluster=prod", "ecs.queueUrl="+cluster.QueueURL, "ecs.interval=1s")
	w.must("set", "source/vms", "autoscaling.aws.region="+awstest.Region, "autoscaling.interval=1s")
	awaitSourceList("NameCollision", true)
	w.must("set", "payments", "sources=tasks,vms")
	w.must("expose", "payments")
	awaitResponders(task.Address, vm.Address)
	t.Log(w.must("instances", "payments").stdout)

	// A task is replaced.
	replacement := cluster.RunTasks(t, "payments", 8080, 1)[0]
	serve(replacement.Address)
	cluster.StopTask(t, task)
	awaitResponders(replacement.Address, vm.Address)

	// A missing permission removes nothing, even across a restart.
	m.EnforceIAM(t)
	up.kill()
	w.up()
	awaitSourceList("allow ecs:ListTasks", true)
	awaitSourceList("allow autoscaling:DescribeAutoScalingGroups", true)
	awaitResponders(replacement.Address, vm.Address)
	t.Log(w.must("get", "sources").stdout)
	m.EnforceIAM(t, policies...)
	awaitSourceList("PermissionDenied", false)

	// moto has no wait states or lifecycle actions, so the proxy provides them.
	var state atomic.Value
	state.Store("Standby")
	completed := make(chan []string, 1)
	m.Intercept("autoscaling:*", func(w http.ResponseWriter, _ *http.Request, call awstest.Call) bool {
		var result string
		switch call.Action {
		case "autoscaling:DescribeAutoScalingGroups":
			result = fmt.Sprintf(`<AutoScalingGroups><member><AutoScalingGroupName>payments</AutoScalingGroupName><Tags>
				<member><Key>fairlead.dev/service</Key><Value>payments</Value></member>
				<member><Key>fairlead.dev/port</Key><Value>8080</Value></member></Tags><Instances><member>
				<InstanceId>%s</InstanceId><LifecycleState>%s</LifecycleState><HealthStatus>Healthy</HealthStatus>
				</member></Instances></member></AutoScalingGroups>`, vm.ID, state.Load())
		case "autoscaling:CompleteLifecycleAction":
			select {
			case completed <- responders():
			default:
			}
		}
		fmt.Fprintf(w, "<%sResponse><%[1]sResult>%s</%[1]sResult></%[1]sResponse>", call.Form().Get("Action"), result)
		return true
	})
	awaitResponders(replacement.Address)
	state.Store("InService")
	awaitResponders(replacement.Address, vm.Address)
	state.Store("Terminating:Wait")
	eventually(t, "the lifecycle action is completed", func() bool { return len(completed) > 0 })
	if got := <-completed; !slices.Equal(got, []string{replacement.Address}) {
		t.Errorf("when the lifecycle action was completed, requests reached %v, want only %s", got, replacement.Address)
	}
}
