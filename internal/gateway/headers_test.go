package gateway

import (
	"net/http"
	"net/netip"
	"reflect"
	"testing"
	"time"
)

func TestRewrite_AcceptsClaimsOnlyFromTrustedPeers(t *testing.T) {
	t.Parallel()
	trusted := TrustedProxies{netip.MustParsePrefix("10.0.0.0/8")}
	for _, tc := range []struct {
		peer, client string
		want         http.Header
	}{
		{"[2001:db8::1]:1", "2001:db8::1", http.Header{
			"X-Forwarded-For": {"2001:db8::1"}, "X-Forwarded-Proto": {"http"}, "X-Forwarded-Host": {"a:80"},
			"Forwarded": {`for="[2001:db8::1]";host="a:80";proto=http`},
		}},
		{"10.0.0.1:1", "192.0.2.1", http.Header{
			"X-Forwarded-For": {"192.0.2.1, 10.0.0.1"}, "X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"b"},
			"Forwarded": {`for=c, for=10.0.0.1;host="a:80";proto=http`}, "Fairlead-Revision": {"d"}, "X_real_ip": {"e"},
		}},
	} {
		r := &http.Request{RemoteAddr: tc.peer, Host: "a:80", Header: http.Header{
			"X-Forwarded-For": {"192.0.2.1"}, "X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"b"},
			"Forwarded": {"for=c"}, "Fairlead-Revision": {"d"}, "X_real_ip": {"e"}, "Traceparent": {"invalid"},
		}}
		trusted.Rewrite(r)
		tc.want["User-Agent"] = nil
		if !reflect.DeepEqual(r.Header, tc.want) || trusted.ClientIP(r) != tc.client {
			t.Errorf("from %s: header %v, client %s", tc.peer, r.Header, trusted.ClientIP(r))
		}
	}
}

func TestTraceID(t *testing.T) {
	t.Parallel()
	const id = "0123456789abcdef0123456789abcdef"
	for field, want := range map[string]string{
		"00-" + id + "-00000000000000a1-01":      id,
		"01-" + id + "-00000000000000a1-01-more": id,
		"00-" + id + "-00000000000000a1-01-more": "",
		"ff-" + id + "-00000000000000a1-01":      "",
		"00-" + id + "-0000000000000000-01":      "",
		"00-" + id + "-00000000000000A1-01":      "",
		"00-" + id:                               "",
	} {
		if got := traceIDOf(http.Header{"Traceparent": {field}}); got != want {
			t.Errorf("traceIDOf(%q) = %q, want %q", field, got, want)
		}
	}
}

func TestGRPCTimeout(t *testing.T) {
	t.Parallel()
	for _, d := range []time.Duration{time.Millisecond, 100 * time.Second, 1e6 * time.Hour} {
		h := http.Header{}
		setGRPCTimeout(h, d)
		if got, ok := grpcTimeoutOf(h); !ok || got < d || got > d+d/1000 {
			t.Errorf("%v became %v", d, h)
		}
	}
	for _, s := range []string{"", "S", "1", "1s", "-1S", "123456789S", "99999999H"} {
		if d, ok := grpcTimeoutOf(http.Header{"Grpc-Timeout": {s}}); ok {
			t.Errorf("%q was accepted as %v", s, d)
		}
	}
}
