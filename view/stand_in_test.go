package view

import (
	"reflect"
	"slices"
	"testing"
)

func TestWithStandIns(t *testing.T) {
	shop := KubernetesService{Name: "shop.prod.svc.cluster.local", Address: "10.96.0.5:80", Ports: map[string]int{"admin": 90}, MapsPort: true}
	metadata := Metadata{Ports: map[string]int{"admin": 9090, "debug": 6060}, Service: shop}
	if got := metadata.Encode().Decode(); !reflect.DeepEqual(got, metadata) {
		t.Fatalf("decoded %+v, want %+v", got, metadata)
	}
	pod := func(id string, weight int, m Metadata) Endpoint {
		return Endpoint{ID: id, Revision: "r1", Address: id + ":8080", Weight: weight, MTLS: true, Ephemeral: true, Metadata: m.Encode()}
	}
	elsewhere := Metadata{Service: KubernetesService{Name: shop.Name, Address: "10.96.0.6:80"}}
	current := &Service{Endpoints: []Endpoint{pod("a", 100, metadata), pod("b", 0, metadata), pod("c", 100, elsewhere)}}
	current.Ports = []Port{{Name: "http", Number: 80}, {Name: "admin", Number: 90}, {Name: "debug", Number: 60}}
	degraded := *current
	degraded.StandIns = []string{shop.ID()}
	all := func(Endpoint) bool { return true }

	for name, c := range map[string]struct {
		view *Service
		want []string
	}{
		"a current view":                {current.WithStandIns(all), []string{"a:8080", "b:8080", "c:8080"}},
		"no pod is selected":            {degraded.WithStandIns(func(Endpoint) bool { return false }), []string{"a:8080", "b:8080", "c:8080"}},
		"a degraded view":               {degraded.WithStandIns(all), []string{"10.96.0.5:80", "b:8080", "c:8080"}},
		"a further port, chosen after":  {degraded.WithStandIns(all).ForPort("admin"), []string{"10.96.0.5:90", "b:9090"}},
		"a further port, chosen before": {degraded.ForPort("admin").WithStandIns(all), []string{"10.96.0.5:90", "b:9090"}},
		"a port that the Service lacks": {degraded.ForPort("debug").WithStandIns(all), []string{"a:6060", "b:6060"}},
	} {
		var got []string
		for _, e := range c.view.Endpoints {
			got = append(got, e.Address)
			if !e.MTLS || e.Revision != "r1" || e.IsStandIn() == e.Ephemeral {
				t.Errorf("%s: endpoint %+v", name, e)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: addresses %v, want %v", name, got, c.want)
		}
	}
}
