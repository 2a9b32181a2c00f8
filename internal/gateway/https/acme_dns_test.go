package https

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReadTSIGKey(t *testing.T) {
	good := tsigKey{"hmac-sha256.", "acme.", "c2VjcmV0"}
	for text, want := range map[string]tsigKey{
		"key \"ACME\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0\";\n};\n": good,
		"# hmac-sha256:acme:c2VjcmV0\nkey:\n  - id: acme\n":                      good,
		"hmac-md5:acme:c2VjcmV0":                                                 {},
		"hmac-sha256:acme:c2VjcmV0!":                                             {},
		"c2VjcmV0":                                                               {},
	} {
		file := filepath.Join(t.TempDir(), "key")
		must(t, os.WriteFile(file, []byte(text), 0o600))
		if got, err := readTSIGKey(file); got != want || (err == nil) != (want == good) || err != nil && strings.Contains(err.Error(), good.secret) {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestEligible_WildcardsNeedAnAllowedDomain(t *testing.T) {
	with, without := &ACMEClient{cfg: ACMEConfig{DNS: &DNSConfig{Domains: []string{"Apps.example.com.", "localhost"}}}}, &ACMEClient{}
	for host, want := range map[string]bool{
		"*.apps.example.com": true, "*.a.apps.example.com": true,
		"*.example.com": false, "*.myapps.example.com": false, "*.a.localhost": false,
	} {
		if with.eligible(host) != want || without.eligible(host) {
			t.Errorf("%s: eligible = %t with DNS and %t without; want %t and false", host, with.eligible(host), without.eligible(host), want)
		}
	}
}
