package xds

import (
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestLoadAssignment_OmitsMTLSEndpoints(t *testing.T) {
	v := &view.Service{Name: "web", Endpoints: []view.Endpoint{
		{ID: "a", Address: "10.0.0.1:80", Weight: view.FullWeight, MTLS: true}, {ID: "b", Address: "10.0.0.2:80", MTLS: true},
	}}
	if got, omitted := loadAssignment(v, target{service: "web"}, "", nil); len(got.Endpoints) > 0 || omitted != 1 {
		t.Errorf("got %v with %d omitted, want no endpoints", got, omitted)
	}
}
