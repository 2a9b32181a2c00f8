package host

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

type oneHost struct{ state workload.HostState }

func (h *oneHost) States() []workload.HostState { return []workload.HostState{h.state} }
func (*oneHost) Changed() <-chan struct{}       { return nil }

func TestConformance(t *testing.T) {
	sourcetest.Run(t, func(t *testing.T) sourcetest.Fixture {
		h := &oneHost{workload.HostState{Host: workload.Host{Name: "a"}, Connected: true}}
		return sourcetest.Fixture{
			Source: Source{h},
			Break:  func() { h.state.Reported, h.state.Instances = false, nil },
			Set: func(addresses ...string) {
				h.state.Reported, h.state.Instances = true, nil
				for _, a := range addresses {
					h.state.Instances = append(h.state.Instances,
						workload.Instance{ID: a, Service: "web", Address: a, State: workload.InstanceLive})
				}
			},
		}
	})
}
