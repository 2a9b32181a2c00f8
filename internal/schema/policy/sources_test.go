package policy

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestApportion(t *testing.T) {
	for _, tc := range []struct {
		weights []float64
		want    []int
	}{
		{[]float64{90, 10}, []int{90, 10}},
		{[]float64{3, 0, 1}, []int{75, 0, 25}},
		{[]float64{1, 1, 1}, []int{34, 33, 33}},
		{[]float64{1e6, 1, 1}, []int{98, 1, 1}},
		{[]float64{0, 0}, []int{0, 0}},
	} {
		if got := Apportion(tc.weights); !slices.Equal(got, tc.want) {
			t.Errorf("Apportion(%v) = %v, want %v", tc.weights, got, tc.want)
		}
	}
}

func TestSources_Validate(t *testing.T) {
	pods := func(name, namespace string, labels map[string]string) Source {
		return Source{Name: name, Weight: 1, Type: KubernetesSource, Orchestrator: "prod", Namespace: namespace, Labels: labels}
	}
	vms := func(name, address string, ports map[string]string) Source {
		return Source{Name: name, Weight: 1, Type: StaticSource, Endpoints: []Endpoint{{Address: address}}, Ports: ports}
	}
	v1, v2 := map[string]string{"version": "v1"}, map[string]string{"version": "v2"}
	for name, tc := range map[string]struct {
		list  []Source
		valid bool
	}{
		"versions":                 {[]Source{pods("a", "books", v1), pods("b", "books", v2)}, true},
		"namespaces":               {[]Source{pods("a", "books", nil), pods("b", "staging", nil)}, true},
		"a version and all":        {[]Source{pods("a", "books", v1), pods("b", "books", nil)}, false},
		"different labels":         {[]Source{pods("a", "books", v1), pods("b", "books", map[string]string{"track": "canary"})}, false},
		"any namespace":            {[]Source{pods("a", "books", nil), pods("b", "", nil)}, false},
		"one address twice":        {[]Source{vms("a", "x:1", nil), vms("b", "X:1", nil)}, false},
		"one name twice":           {[]Source{vms("a", "x:1", nil), vms("a", "y:1", nil)}, false},
		"two deployments":          {[]Source{{Name: "a", Weight: 1, Type: DeployedSource}, {Name: "b", Type: DeployedSource}}, false},
		"registered revisions":     {[]Source{{Name: "a", Weight: 1, Type: RegisteredSource, Revision: "1"}, {Name: "b", Type: RegisteredSource, Revision: "2"}}, true},
		"no weight":                {[]Source{{Name: "a", Type: DeployedSource}}, false},
		"a further port":           {[]Source{vms("a", "x:1", map[string]string{"admin": "9001"})}, true},
		"an unknown port":          {[]Source{vms("a", "x:1", map[string]string{"metrics": "9100"})}, false},
		"a name for a static port": {[]Source{vms("a", "x:1", map[string]string{"admin": "web"})}, false},
		"the unlisted group":       {[]Source{vms("_", "x:1", nil)}, false},
	} {
		err := Sources{List: tc.list, Weighted: true}.Validate("ledger", []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 90}})
		if (err == nil) != tc.valid {
			t.Errorf("%s: %v", name, err)
		}
	}
}
