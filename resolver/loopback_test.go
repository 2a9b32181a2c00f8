package resolver

import "testing"

func TestDialAddress_ReachesHostFromContainer(t *testing.T) {
	defer func(old string) { hostLoopback = old }(hostLoopback)
	for _, tc := range []struct{ loopback, address, want string }{
		{"", "127.0.0.1:80", "127.0.0.1:80"},
		{"198.19.255.2", "127.0.0.1:80", "198.19.255.2:80"},
		{"198.19.255.2", "127.0.0.10:80", "127.0.0.10:80"},
	} {
		if hostLoopback = tc.loopback; DialAddress(tc.address) != tc.want {
			t.Errorf("%+v: got %s", tc, DialAddress(tc.address))
		}
	}
}
