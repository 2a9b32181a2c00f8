//go:build integration

package daemon

import (
	"context"
	"net/http"
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// newReplicatedRegion runs two replicas in the region eu. The cluster's commands go to the standby.
func newReplicatedRegion(t *testing.T) (c *authzCluster, leader *role) {
	opts := options.ControlPlane{
		Store: postgrestest.Start(t).URL, CADir: tempDataDir(t), Bucket: tempDataDir(t), Region: "eu", MinReady: 100 * time.Millisecond,
	}
	opts.SecretKeyFile = t.TempDir() + "/secret.key"
	c = &authzCluster{t: t, data: tempDataDir(t), address: map[string]string{}}
	leader = run(t, controlRunner(opts), tempDataDir(t))
	c.address["control"] = leader.waitFor(controlLine)[1]
	c.control = run(t, controlRunner(opts), c.data)
	c.address["standby"] = c.control.waitFor(controlLine)[1]
	c.control.waitFor("this replica is a standby")
	var err error
	c.ca, err = identity.OpenCA(opts.CADir, identity.CAOptions{Shared: true})
	c.check(err)
	t.Cleanup(func() { _ = c.ca.Close() })
	c.awaitOutput("no peers", "get", "peers")
	return c, leader
}

// Unlike in TestExport_EveryKindRoundTrips, the workloads run.
func TestStandby_EveryKindRoundTrips(t *testing.T) {
	t.Parallel()
	from, _ := newPeeredRegions(t)
	to, _ := newReplicatedRegion(t)
	us := newRegionControl(t, "us")
	to.cli("region", "peer", "add", "us", "--token-file", to.tempFile(us.cli("region", "peer", "token", "eu")))
	for _, c := range []*authzCluster{from, to} {
		joining := func(role string) options.Join {
			return options.Join{Name: role, Control: []string{c.address["control"]}, Token: createToken(t, c.data, role)}
		}
		run(t, gatewayRunner(joining("gateway")), tempDataDir(t)).waitFor("gateway is up")
		run(t, hostRunner(joining("host")), tempDataDir(t)).waitFor("host is up")
	}
	testRoundTrip(t, from, to, true)

	// Everything can be pruned, although a secret or queue outlives the workloads that use it.
	to.cli("delete", "sink/edge", "--orphan") // its destination is unreachable
	to.cli("delete", "default-access")        // it always exists, so no set has created it
	empty, remaining := t.TempDir(), ""
	defer func() { t.Log(remaining) }()
	to.await("the cluster is empty", func() bool {
		to.cli("apply", "-f", empty, "--set", "every-kind", "--prune", "--yes", "--no-wait")
		remaining = to.cli("get", "--all", "-o", "yaml")
		return remaining == ""
	})
}

func TestStandby_ForwardsResourceWritesAndWatches(t *testing.T) {
	t.Parallel()
	c, leader := newReplicatedRegion(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	transport := &http.Transport{TLSClientConfig: c.client("operator/ann").tls}
	t.Cleanup(transport.CloseIdleConnections)
	api := fairleadv1connect.NewResourceServiceClient(&http.Client{Transport: transport}, "https://"+c.address["standby"])
	watch := func() *connect.ServerStreamForClient[pb.WatchResourcesResponse] {
		stream, err := api.WatchResources(ctx, &pb.WatchResourcesRequest{Kind: "Queue"})
		c.check(err)
		t.Cleanup(func() { _ = stream.Close() })
		return stream
	}
	stream := watch()
	// want checks the next message. A deleted resource appears as -NAME.
	want := func(names ...string) {
		t.Helper()
		if !stream.Receive() {
			t.Fatalf("the watch ended: %v", stream.Err())
		}
		var got []string
		for _, r := range stream.Msg().GetResources() {
			got = append(got, r.GetName())
		}
		for _, name := range stream.Msg().GetDeleted() {
			got = append(got, "-"+name)
		}
		if !slices.Equal(got, names) {
			t.Fatalf("the watch sent %v, want %v", got, names)
		}
	}
	queue := func(name string) string {
		return "---\napiVersion: fairlead.dev/v1\nkind: Queue\nmetadata: {name: " + name + "}\nspec: {}\n"
	}

	want()
	c.cli("set", "queue/a", "maxAttempts=2")
	want("a")
	stale := stream.Msg().GetResources()[0]
	c.cli("apply", "--set", "queues", "-f", c.tempFile(queue("b")+queue("c")))
	want("b", "c")
	c.cli("apply", "--set", "queues", "--prune", "-f", c.tempFile(queue("c")+queue("d")))
	want("d", "-b")
	c.cli("delete", "queue/c")
	want("-c")
	c.cli("set", "queue/a", "maxAttempts=3")
	want("a")
	_, err := api.ApplyResources(ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{stale}})
	if connect.CodeOf(err) != connect.CodeAborted {
		t.Errorf("a write with a stale version = %v, want Aborted", err)
	}
	wantErrorContains(t, err, operatorName())

	// The watch must not outlive its leader silently.
	stopRoles(t, leader)
	if stream.Receive() || stream.Err() == nil || ctx.Err() != nil {
		t.Errorf("after the leader stopped, the watch ended with %v, want a failure", stream.Err())
	}
	c.control.waitFor("this replica is now the leader")
	stream = watch()
	want("a", "d")
	c.cli("delete", "queue/a")
	want("-a")
}
