package balance

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestViewsForClientsWithoutFeedback(t *testing.T) {
	degraded := func(mapsPort bool) *view.Service {
		k := view.KubernetesService{Name: "shop.prod.svc.cluster.local", Address: "service:80", MapsPort: mapsPort}
		v := &view.Service{StandIns: []string{k.ID()}}
		for _, id := range []string{"departed", "guarded", "running"} {
			v.Endpoints = append(v.Endpoints, view.Endpoint{ID: id, Address: id, Weight: 1, Ephemeral: true, Metadata: view.Metadata{Service: k}.Encode()})
		}
		v.Endpoints[1].Verdict = view.Ineligible // the Service may not lead to it
		return v.WithStandIns(func(e view.Endpoint) bool { return e.ID == "departed" })
	}
	for name, c := range map[string]struct {
		view *view.Service
		want []string
	}{
		"with ports":             {WithoutFeedback(degraded(true)), []string{"service:80", "guarded", "service:80"}},
		"the pods' port":         {WithoutFeedbackOrPorts(degraded(false)), []string{"service:80", "guarded", "service:80"}},
		"another than the pods'": {WithoutFeedbackOrPorts(degraded(true)), []string{"guarded", "running"}},
		"one zone":               {WithoutStandIns(degraded(false)), []string{"guarded", "running"}},
	} {
		var got []string
		for _, e := range c.view.Endpoints {
			got = append(got, e.Address)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
