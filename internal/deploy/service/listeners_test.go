package service

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestGatewayListeners(t *testing.T) {
	live := func(g Gateway) KnownGateway { return KnownGateway{Gateway: g} }
	dead := func(g Gateway) KnownGateway { return KnownGateway{Gateway: g, SinceLastSeen: time.Minute} }
	stopping := func(g Gateway) KnownGateway {
		return KnownGateway{Gateway: g, State: &routing.GatewayState{Stopping: true}}
	}
	a := Gateway{Public: "10.0.0.1:80", PeerIP: "10.9.9.9"}
	b := Gateway{Public: "[::]:80", Internal: "0.0.0.0:81", PeerIP: "10.0.0.2", HostAddress: "10.8.8.8:7000"}
	local := Gateway{Public: "[::]:80", PeerIP: "127.0.0.1", HostAddress: "10.0.0.3:7000", LoopbackNames: true}
	for _, test := range []struct {
		name                     string
		gateways                 []KnownGateway
		public, internal, secure string
	}{
		{"none", nil, "", "", ""},
		{"wildcard", []KnownGateway{live(b), live(a)}, "10.0.0.1:80 10.0.0.2:80", "10.0.0.2:81", "mtls://10.8.8.8:7000"},
		{"on the leader's machine", []KnownGateway{live(local)}, "", "", "mtls://10.0.0.3:7000"},
		{"only loopback", []KnownGateway{live(Gateway{Public: "[::]:80", PeerIP: "127.0.0.1", LoopbackNames: true})}, "127.0.0.1:80", "", ""},
		{"unknown IP address", []KnownGateway{live(Gateway{Public: "[::]:80"})}, "", "", ""},
		{"one dead", []KnownGateway{live(a), dead(b)}, "10.0.0.1:80", "10.0.0.2:81", "mtls://10.8.8.8:7000"},
		{"one stopping", []KnownGateway{live(a), stopping(b)}, "10.0.0.1:80", "10.0.0.2:81", "mtls://10.8.8.8:7000"},
		{"none has reconnected", []KnownGateway{dead(a), dead(b)}, "10.0.0.1:80 10.0.0.2:80", "10.0.0.2:81", "mtls://10.8.8.8:7000"},
	} {
		want := routing.GatewayListeners{Public: strings.Fields(test.public), Internal: strings.Fields(test.internal), Secure: strings.Fields(test.secure)}
		if got := GatewayListeners(test.gateways); !got.Equal(want) {
			t.Errorf("%s: got %v, want %v", test.name, got, want)
		}
	}
}

func TestGatewayListeners_PeerAddressMayHaveAHostName(t *testing.T) {
	got := GatewayListeners([]KnownGateway{
		{Gateway: Gateway{PeerListener: "[::]:7443", PeerIP: "10.0.0.2"}}, {Gateway: Gateway{PeerListener: "gw.example.com:7443"}}, {},
	})
	if want := (routing.GatewayListeners{Peer: []string{"10.0.0.2:7443", "gw.example.com:7443"}}); !got.Equal(want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
