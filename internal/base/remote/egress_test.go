package remote

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestCheck(t *testing.T) {
	for ip, want := range map[string]struct{ operator, routableOnly bool }{
		"10.0.0.1": {true, true}, "2001:db8::1": {true, true},
		"127.0.0.2": {true, false}, "::1": {true, false}, "::ffff:127.0.0.1": {true, false}, "0.0.0.0": {true, false},
		"169.254.1.1": {true, false}, "fe80::1%eth0": {true, false},
		"169.254.169.254": {}, "::ffff:169.254.169.254": {}, "fd00:ec2::254%eth0": {},
	} {
		address := netip.AddrPortFrom(netip.MustParseAddr(ip), 80)
		operator, routableOnly := Dialer{}.Check(address), Dialer{RoutableOnly: true}.Check(address)
		if (operator == nil) != want.operator || (routableOnly == nil) != want.routableOnly {
			t.Errorf("%s: errors %v and %v, want allowed = %+v", ip, operator, routableOnly, want)
		}
	}
}

func TestDialContext_ChecksWhatANameResolvesTo(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	address := strings.Replace(ln.Addr().String(), "127.0.0.1", "localhost", 1)
	if _, err := (Dialer{RoutableOnly: true}).DialContext(t.Context(), "tcp", address); !errors.Is(err, ErrDenied) {
		t.Errorf("got %v, want ErrDenied", err)
	}
	conn, err := Dialer{}.DialContext(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
}
