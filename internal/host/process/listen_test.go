package process

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

func TestMatchListeners_ExplainsWrongAddress(t *testing.T) {
	for _, c := range []struct {
		own    string
		want   reachability
		detail string
	}{
		{"127.0.0.1:20001", reachable, ""},
		{"0.0.0.0:20001", reachable, ""},
		{"0.0.0.0:8000 127.0.0.1:20001", reachable, ""},
		{"[::]:20001", maybeReachable, ""},
		{"[::1]:20001", unreachable, "listens on [::1]:20001 only; bind to 0.0.0.0 or 127.0.0.1"},
		{"127.0.0.2:20001", unreachable, "listens on 127.0.0.2:20001 only; bind to 0.0.0.0 or 127.0.0.1"},
		{"127.0.0.1:8000", unreachable, "listens on 127.0.0.1:8000, not on its PORT 20001; listen on $PORT, or pass '$(PORT)' in single quotes as an argument"},
		{"0.0.0.0:9000 127.0.0.1:8000", unreachable, "listens on 0.0.0.0:9000, 127.0.0.1:8000, not on its PORT 20001; listen on $PORT, or pass '$(PORT)' in single quotes as an argument"},
		{"", unreachable, "does not listen on its PORT 20001 yet"},
	} {
		var own []netip.AddrPort
		for s := range strings.FieldsSeq(c.own) {
			own = append(own, netip.MustParseAddrPort(s))
		}
		got, detail := matchListeners(own, netip.MustParseAddrPort("127.0.0.1:20001"))
		if got != c.want || detail != c.detail {
			t.Errorf("listening on %q: %v %q, want %v %q", c.own, got, detail, c.want, c.detail)
		}
	}
}

const procNetTCP = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0000000000000000 100 0 0 10 0
   1: 00000000:4E21 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4712 1 0000000000000000 100 0 0 10 0
   2: 0100007F:4E21 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 4713 1 0000000000000000 20 4 30 10 -1
`

const procNetTCP6 = `  sl  local_address                         remote_address                        st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000000000000000000001000000:4E21 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4714 1 0000000000000000 100 0 0 10 0
   1: 0000000000000000FFFF00000100007F:4E22 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4715 1 0000000000000000 100 0 0 10 0
`

func TestParseListeners_IPv4AndIPv6(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{procNetTCP, "127.0.0.1:8080=4711 0.0.0.0:20001=4712"},
		{procNetTCP6, "[::1]:20001=4714 127.0.0.1:20002=4715"},
	} {
		got, err := parseSockets(strings.NewReader(c.text), sockdiag.Listen)
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		for _, l := range got {
			b.WriteString(l.Addr.String() + "=" + itoa(l.Inode) + " ")
		}
		if strings.TrimSpace(b.String()) != c.want {
			t.Errorf("read %q, want %q", b.String(), c.want)
		}
	}
}

func TestHasConnection_MatchesLocalAddress(t *testing.T) {
	for addr, want := range map[string]bool{"127.0.0.1:20001": true, "127.0.0.1:8080": false, "127.0.0.1:50000": false} {
		sockets, _ := parseSockets(strings.NewReader(procNetTCP), sockdiag.Established)
		if got := slices.ContainsFunc(sockets, func(s sockdiag.Socket) bool { return s.Addr.String() == addr }); got != want {
			t.Errorf("a connection to %s: %v, want %v", addr, got, want)
		}
	}
}

func itoa(n uint64) string {
	var b []byte
	for ; n > 0; n /= 10 {
		b = append([]byte{byte('0' + n%10)}, b...)
	}
	return string(b)
}

func FuzzParseListeners(f *testing.F) {
	f.Add([]byte(procNetTCP))
	f.Add([]byte(procNetTCP6))
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := parseSockets(bytes.NewReader(b), sockdiag.Listen)
		for _, l := range got {
			if err == nil && !l.Addr.IsValid() {
				t.Errorf("an invalid address was read from %q", b)
			}
		}
	})
}

func TestParseStat_NameWithParentheses(t *testing.T) {
	p, err := parseStat("42 (we (ird) S 1) Z 1 42 40 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 0 0")
	if err != nil || p.PID != 42 || p.Name != "we (ird) S 1" || p.session != 40 || p.Start != 98765 || !p.Exited() {
		t.Errorf("read %+v, %v", p, err)
	}
}

func FuzzParseStat(f *testing.F) {
	f.Add("42 (we (ird) S 1) Z 1 42 40 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 0 0")
	f.Add(") (")
	f.Fuzz(func(t *testing.T, s string) {
		if p, err := parseStat(s); err == nil && !strings.Contains(s, p.Name) {
			t.Errorf("read the name %q from %q", p.Name, s)
		}
	})
}

func TestMatchSockets_RequiresOwnSocket(t *testing.T) {
	at := netip.MustParseAddrPort("127.0.0.1:20001")
	all := []sockdiag.Socket{{Addr: at, Inode: 7}}
	if s := matchSockets(all, map[uint64]string{8: "its own"}, at, canDial); s.socket != nil || !strings.Contains(s.detail, "does not listen") {
		t.Errorf("matched another process's socket: %+v", s)
	}
	if s := matchSockets(all, map[uint64]string{7: "its own"}, at, canDial); s.socket == nil {
		t.Errorf("did not match the instance's socket: %+v", s)
	}
}

func TestHasConnection_FollowsARealConnection(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", ":0"} { // the second gives IPv4-mapped connections
		ln, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		local := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), uint16(ln.Addr().(*net.TCPAddr).Port))
		if HasConnection(local) {
			t.Errorf("%s has a connection before the first", address)
		}
		client, err := net.Dial("tcp", local.String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		server, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		if !HasConnection(local) || HasHalfClosedConnection(local) || HasConnection(netip.AddrPortFrom(local.Addr().Next(), local.Port())) {
			t.Errorf("%s: want an established connection, at that address only", address)
		}
		client.Close()
		if _, _ = server.Read(make([]byte, 1)); HasConnection(local) || !HasHalfClosedConnection(local) {
			t.Errorf("%s: want only a half-closed connection", address)
		}
	}
}
