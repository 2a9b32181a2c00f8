package agent_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAgent_PicksByTag(t *testing.T) {
	p := resolvertest.New(t)
	v := view.Service{Name: "payments", Attributes: view.Attributes{Tags: []view.Tag{{Name: "canary", Revisions: []string{"new"}}}}}
	for i, revision := range []string{"old", "old", "new"} {
		e := resolvertest.Endpoint(fmt.Sprint("i", i), "127.0.0.1:9")
		e.Revision = revision
		v.Endpoints = append(v.Endpoints, e)
	}
	p.Publish(v)
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	for range 20 {
		a := l.get("/v1/pick/payments?tag=canary")
		if e, _ := a.body["endpoint"].(map[string]any); a.status != http.StatusOK || e["instance"] != "i2" {
			t.Fatalf("pick by tag = %v, want i2", a)
		}
	}
	if a := l.get("/v1/pick/payments?tag=nightly"); a.status != http.StatusServiceUnavailable {
		t.Errorf("pick by unknown tag = %v, want 503", a)
	}
}

func TestAgent_PicksByPort(t *testing.T) {
	p := resolvertest.New(t)
	v := view.Service{Name: "payments", Endpoints: []view.Endpoint{resolvertest.Endpoint("i0", "127.0.0.1:9")}}
	v.Ports = []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 9100, Protocol: view.TCP}}
	v.Protocols = []view.RevisionProtocol{{Revision: "r", Protocol: view.GRPC}}
	v.Endpoints[0].Revision, v.Endpoints[0].Metadata = "r", view.Metadata{Ports: map[string]int{"admin": 10}}.Encode()
	p.Publish(v)
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	for port, want := range map[string]string{"": "127.0.0.1:9 grpc", ":80": "127.0.0.1:9 grpc", ":admin": "127.0.0.1:10 tcp"} {
		a := l.get("/v1/pick/payments" + port)
		if e, _ := a.body["endpoint"].(map[string]any); fmt.Sprint(e["address"], " ", a.body["protocol"]) != want {
			t.Errorf("pick of port %q = %v, want %s", port, a, want)
		}
	}
	if a := l.get("/v1/pick/payments:81"); a.status != http.StatusBadRequest {
		t.Errorf("pick of an unknown port = %v, want 400", a)
	}
}
