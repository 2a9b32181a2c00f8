package xds

import (
	"testing"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/view"
)

func TestLoadAssignment_ListsMTLSEndpointsOnlyWithMTLS(t *testing.T) {
	for name, tt := range map[string]struct {
		id, revoked string
		mtls        bool
		want        string // the transport socket, if it is listed
	}{
		"no identity":     {id: "a"},
		"instance":        {id: "a", mtls: true, want: instancePeer},
		"activator":       {id: view.ActivatorPrefix + "g", mtls: true, want: gatewayPeer},
		"revoked service": {id: "a", mtls: true, revoked: "service/web"},
		"revoked host":    {id: "a", mtls: true, revoked: "host/other", want: instancePeer},
	} {
		v := &view.Service{Name: "web", Endpoints: []view.Endpoint{{ID: tt.id, Address: "10.0.0.1:80", Weight: view.FullWeight, MTLS: true}}}
		v.Revoked = []string{tt.revoked}
		r, list := loadAssignment(v, part{target: target{service: "web"}, mtls: tt.mtls}, "", nil), new(endpointv3.ClusterLoadAssignment)
		err, got := r.body.UnmarshalTo(list), ""
		for _, l := range list.GetEndpoints() {
			got = l.GetLbEndpoints()[0].GetMetadata().GetFilterMetadata()[socketMatchNamespace].GetFields()["serverName"].GetStringValue()
		}
		if omitted := tt.want == ""; err != nil || got != tt.want || (len(list.GetEndpoints()) == 0) != omitted || (r.warning != "") != omitted {
			t.Errorf("%s: got %v, %v and the warning %q", name, list, err, r.warning)
		}
	}
}

func TestSecrets_OnlyForTheAuthenticatedWorkload(t *testing.T) {
	shop := downstream.Identity{Caller: authz.Caller{Role: "agent", Name: "m1", Workload: "shop"}}
	for name, tt := range map[string]struct {
		node node
		want string // the workload whose key is sent
	}{
		"Envoy":     {node{isEnvoy: true, identity: shop}, "shop"},
		"anonymous": {node{isEnvoy: true, identity: downstream.Identity{Caller: shop.Caller, Anonymous: true}}, ""},
		"gRPC":      {node{identity: shop}, ""},
		"own files": {node{isEnvoy: true, identity: shop, identityDir: "/identity"}, ""},
	} {
		got := ""
		s := &stream{snapshot: snapshot{node: &tt.node}, server: New(Config{Certificate: func(workload string) (string, credential.Files, <-chan struct{}) {
			got = workload
			return "fairlead", credential.Files{Cert: []byte("cert")}, nil
		}})}
		if s.refreshSecrets(); got != tt.want || (s.secrets != nil) != (tt.want != "" || tt.node.identityDir != "") {
			t.Errorf("%s: got the key of %q, and %d secrets", name, got, len(s.secrets))
		}
	}
}

func TestLayout_SleepKeepsTheCluster(t *testing.T) {
	gateway, to := view.MTLSScheme+"10.0.0.2:443", target{service: "web"}
	awake := &view.Service{Name: "web", Endpoints: []view.Endpoint{{ID: "a", Address: "10.0.0.1:80", Weight: view.FullWeight}}}
	awake.Failover.Gateways = []string{gateway}
	asleep := *awake
	asleep.ScaledToZero, asleep.Endpoints = true, []view.Endpoint{view.Activator(gateway, "", "")}
	if before, after := layoutOf(awake, to).parts[0], layoutOf(&asleep, to).parts[0]; before != after {
		t.Errorf("the cluster changes from %+v to %+v", before, after)
	}
}
