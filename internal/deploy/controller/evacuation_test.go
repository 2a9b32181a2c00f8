package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

func TestEvacuation_ScalingAndDeploysAvoidTheZone(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var holder federation.Holder
		r.start(options{edit: func(c *controller.Config) { c.Federation = &holder }})
		want := func(revision string, onA, onB int) {
			t.Helper()
			time.Sleep(time.Minute)
			if a, b := r.liveOn("a", revision), r.liveOn("b", revision); a != onA || b != onB {
				t.Fatalf("%s has %d instances on a and %d on b, want %d and %d", revision, a, b, onA, onB)
			}
		}
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		holder.Update(func(s *federation.State) { s.Evacuations = []federation.Evacuation{{Zone: "z1"}} })
		want("hello-00001", 1, 1)
		r.scaleTo("hello", 1)
		want("hello-00001", 0, 1)
		r.deploy("hello", "two")
		want("hello-00002", 0, 1)
		r.scaleTo("hello", 2)
		want("hello-00002", 0, 2)

		holder.Update(func(s *federation.State) { s.Evacuations = nil })
		want("hello-00002", 0, 2)
		r.restart("hello")
		want("hello-00002", 1, 1)
	})
}
