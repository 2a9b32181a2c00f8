package gateway

import (
	"net/http/httptest"
	"testing"
)

func TestCheckRequest(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		method, target, host string
		lengths              []string // declared for an empty body
		valid                bool
	}{
		{"GET", "/", "a.test:80", []string{"0"}, true},
		{"GET", "/*", "[::1]:80", nil, true},
		{"OPTIONS", "*", "a.test", nil, true},
		{"GET", "*", "a.test", nil, false},
		{"GET", "/", "a.test:evil.test", nil, false},
		{"GET", "/", "a.test:evil.test]", nil, false},
		{"POST", "/", "a.test", []string{"99"}, false},
		{"POST", "/", "a.test", []string{"x"}, false},
		{"POST", "/", "a.test", []string{"0", "1"}, false},
	} {
		r := httptest.NewRequest(tc.method, tc.target, nil)
		r.Host, r.Header["Content-Length"] = tc.host, tc.lengths
		if err := checkRequest(r); (err == nil) != tc.valid {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}
