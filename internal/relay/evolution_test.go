package relay_test

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/testutil/prototest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestRelay_PreservesRegionAndUnrecognizedFields(t *testing.T) {
	want := prototest.NewerView(t, "a")
	change, err := wire.Change(want, "eu", first)
	if err != nil {
		t.Fatal(err)
	}
	v, err := viewdiff.Apply(nil, change)
	if err != nil {
		t.Fatal(err)
	}
	check := func(stage, dir, address string) {
		t.Helper()
		x := startClient(t, "x", dir, viewclient.RelaysNever, address)
		defer x.stop()
		x.SetSubscriptions([]string{"a"})
		eventually(t, stage, func() bool { return x.View("a") != nil && x.View("a").Version == v.Version })
		if got := wire.ChangeProto(viewdiff.NewChange(nil, x.View("a")), first); !proto.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", stage, got, want)
		}
	}
	c := startControlPlane(t, "", first)
	c.SetRegion("eu")
	c.Views.Publish(v, viewdiff.Adds)
	relayDir, clientDir := t.TempDir(), t.TempDir()
	r := startRelay(t, relayDir, c.address)
	check("full view", clientDir, r.address)

	next := *v
	next.Version.Counter++
	next.Endpoints = slices.Clone(v.Endpoints)
	next.Endpoints[0].Unrecognized += "\xa8\x06\x01" // field 101
	next.Unrecognized += "\xa8\x06\x01"
	viewdiff.StoreDigest(&next, v)
	v, want = &next, wire.ChangeProto(viewdiff.NewChange(nil, &next), first)
	c.Views.Publish(v, viewdiff.Adds)
	check("change to unrecognized fields only", clientDir, r.address)

	c.stop()
	r.stop()
	check("client's disk cache", clientDir, r.address)
	check("relay's disk cache", t.TempDir(), startRelay(t, relayDir, c.address).address)
}

func TestRelay_CoalescedChangeKeepsRemovalReasons(t *testing.T) {
	c := startControlPlane(t, "", first)
	base := newView(first, "a", 1, 3)
	c.Views.Publish(base, viewdiff.Adds)
	r := startRelay(t, t.TempDir(), c.address)
	x := startClient(t, "x", t.TempDir(), viewclient.RelaysNever, r.address)
	x.SetSubscriptions([]string{"a"})
	eventually(t, "the first view", func() bool { return x.hasVersion("a", first, 1) })

	want := []view.Removal{{ID: "a0001", Reason: view.RemovedBySource}, {ID: "a0002", Reason: view.RemovedByPlan}}
	two, three := newView(first, "a", 2, 2), newView(first, "a", 3, 1)
	two.Removed, three.Removed = want[1:], want[:1]
	c.Views.Publish(two, viewdiff.Removes)
	c.Views.Publish(three, viewdiff.Withdraws)
	eventually(t, "the last view", func() bool { return x.hasVersion("a", first, 3) })
	for _, address := range []string{c.address, r.address} {
		if got := fetchChange(t, address, "y", base, three.Version).Removed; !slices.Equal(got, want) {
			t.Errorf("removals = %v, want %v", got, want)
		}
	}
}
