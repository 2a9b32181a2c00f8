package xds

import (
	"testing"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"

	"github.com/fairlead-platform/fairlead/view"
)

func TestLoadAssignment_OmitsMTLSEndpoints(t *testing.T) {
	v := &view.Service{Name: "web", Endpoints: []view.Endpoint{
		{ID: "a", Address: "10.0.0.1:80", Weight: view.FullWeight, MTLS: true}, {ID: "b", Address: "10.0.0.2:80", MTLS: true},
	}}
	r, got := loadAssignment(v, part{target: target{service: "web"}}, "", nil), new(endpointv3.ClusterLoadAssignment)
	if err := r.body.UnmarshalTo(got); err != nil || len(got.GetEndpoints()) > 0 || r.warning == "" {
		t.Errorf("got %v, %v and the warning %q; want no endpoints and a warning", got, err, r.warning)
	}
}
