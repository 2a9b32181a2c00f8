package kubernetes

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

func TestFirstPort_Precedence(t *testing.T) {
	annotated := &service{port: "http", ports: []servicePort{{name: "http", number: 80}, {name: "admin", number: 9090}, {name: "rpc", number: 81}}}
	for _, tc := range []struct {
		selected string
		declared view.Port
		want     string
	}{
		{"rpc", view.Port{Name: "admin", Number: 9090}, "rpc"},
		{"", view.Port{Name: "admin", Number: 1}, "admin"},
		{"", view.Port{Name: "ops", Number: 9090}, "admin"},
		{"", view.Port{Name: "web", Number: 1}, "http"},
	} {
		if got, err := annotated.firstPort(policy.Source{Port: tc.selected}, []view.Port{tc.declared}); got != tc.want || err != nil {
			t.Errorf("%+v: got %q, %v", tc, got, err)
		}
	}
}
