package placement

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestGrow_UsesOnlyHostsWithTheVolumes(t *testing.T) {
	cs := servicetest.TwoHosts()
	r := service.Revision{Template: workload.Template{Container: workload.Container{Image: "web"}, Volumes: []workload.VolumeMount{{Name: "nas:/data", Shared: true}}}}
	if _, err := Grow(r, 1, cs); !errors.Is(err, ErrNoCapacity) {
		t.Errorf("Grow = %v, want ErrNoCapacity", err)
	}
	b := cs.Hosts["b"]
	b.Volumes = []string{"nas:/data"}
	cs.Hosts["b"] = b
	r, err := Grow(r, 2, cs)
	if _, hosts := countSlots(r.Slots); err != nil || hosts["b"] != 2 {
		t.Errorf("placement = %v, %v; want 2 on b", hosts, err)
	}
}
