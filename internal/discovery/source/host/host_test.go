package host

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

type oneHost struct{ state fleet.HostState }

func (h *oneHost) ChangesSince(uint64) fleet.HostChanges {
	return fleet.HostChanges{Hosts: []fleet.HostState{h.state}, Complete: true}
}

func (*oneHost) Changed() <-chan struct{} { return nil }

func TestConformance(t *testing.T) {
	sourcetest.Run(t, func(t *testing.T) sourcetest.Fixture {
		h := &oneHost{fleet.HostState{Host: fleet.Host{Name: "a"}, Connected: true}}
		return sourcetest.Fixture{
			Source: Source{h},
			Break:  func() { h.state.Reported, h.state.Instances = false, nil },
			Set: func(addresses ...string) {
				h.state.Reported, h.state.Instances = true, nil
				for _, a := range addresses {
					h.state.Instances = append(h.state.Instances,
						&fleet.Instance{ID: a, Service: "web", Address: a, State: fleet.InstanceLive})
				}
			},
		}
	})
}
