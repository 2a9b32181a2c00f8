package view

import (
	"reflect"
	"testing"
)

func TestMetadata_RoundTrip(t *testing.T) {
	for _, m := range []Metadata{
		{},
		{HostName: "db.example.com"},
		{
			Name: "web-1", Node: "vm 7", Tags: []string{"b", "traefik.rule=Host(`a&b`)", "a"},
			Labels: map[string]string{"port.x": "=", "empty": ""}, Ports: map[string]int{"admin": 9001, "metrics": 9100},
		},
	} {
		if got := m.Encode().Decode(); !reflect.DeepEqual(got, m) {
			t.Errorf("%q decodes to %+v, want %+v", m.Encode(), got, m)
		}
	}
	if got := (Metadata{}).Encode(); got != "" {
		t.Errorf("the zero value encodes to %q", got)
	}
}

func TestEndpoint_Origin(t *testing.T) {
	for address, want := range map[string]string{
		"192.0.2.1:5432": "a.example:5432", "[2001:db8::1]:80": "a.example:80",
		"https://192.0.2.1/v1": "https://a.example/v1", "https://[2001:db8::1]": "https://a.example", "http://192.0.2.1:81": "http://a.example:81",
	} {
		if got := (Endpoint{Address: address, Metadata: Metadata{HostName: "a.example"}.Encode()}).Origin(); got != want {
			t.Errorf("origin of %s = %s, want %s", address, got, want)
		}
	}
	if got := WithHost("https://a.example/v1", "2001:db8::1"); got != "https://[2001:db8::1]/v1" {
		t.Errorf("with an IPv6 address: %s", got)
	}
}

func TestService_ForPort(t *testing.T) {
	s := &Service{
		Attributes: Attributes{Ports: []Port{{Name: "http", Number: 80}, {Name: "admin", Number: 90, Protocol: GRPC}}, Deployed: true},
		Endpoints: []Endpoint{
			{ID: "a", Address: "192.0.2.1:8000", Metadata: Metadata{Ports: map[string]int{"admin": 9001}}.Encode()},
			{ID: "b", Address: "192.0.2.2:8000"},
		},
	}
	for _, port := range []string{"", "http", "80"} {
		if s.ForPort(port) != s {
			t.Errorf("port %q does not select the service itself", port)
		}
	}
	for _, port := range []string{"admin", "90"} {
		v := s.ForPort(port)
		if len(v.Endpoints) != 1 || v.Endpoints[0].Address != "192.0.2.1:9001" || v.Protocol != GRPC || v.Deployed {
			t.Errorf("port %s: %+v", port, v)
		}
	}
	if s.ForPort("9001") != nil || s.Endpoints[0].Address != "192.0.2.1:8000" {
		t.Error("an unknown port has a view, or the original was modified")
	}
}
