package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
)

func TestEmbedKubeconfig(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"ca.pem": "CA", "cert.pem": "CERT", "key.pem": "KEY", "config": `
current-context: prod
contexts:
- {name: prod, context: {cluster: prod, user: prod}}
- {name: test, context: {cluster: test, user: test}}
- {name: anonymous, context: {cluster: test}}
- {name: no-user, context: {cluster: test, user: nobody}}
- {name: no-file, context: {cluster: broken}}
clusters:
- {name: prod, cluster: {server: "https://prod.invalid", certificate-authority: ca.pem}}
- {name: test, cluster: {server: "https://test.invalid"}}
- {name: broken, cluster: {server: "https://test.invalid", certificate-authority: missing.pem}}
users:
- {name: prod, user: {client-certificate: cert.pem, client-key: "` + filepath.Join(dir, "key.pem") + `"}}
- {name: test, user: {token: TOKEN}}
`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for context, want := range map[string]string{
		"": "https://prod.invalid CACERTKEY", "test": "https://test.invalid TOKEN", "anonymous": "https://test.invalid ",
		"unknown": "", "no-user": "", "no-file": "",
	} {
		text, err := embedKubeconfig(filepath.Join(dir, "config"), context)
		if (err != nil) != (want == "") {
			t.Errorf("context %q: error %v", context, err)
		}
		if err != nil {
			continue
		}
		if strings.Contains(text, "TOKEN") != (context == "test") {
			t.Errorf("context %q has the wrong credentials:\n%s", context, text)
		}
		cfg, err := kubeconfig.Load(&pb.KubernetesSource{Kubeconfig: text})
		if err != nil {
			t.Fatalf("context %q: %v\n%s", context, err, text)
		}
		if got := cfg.Host + " " + string(cfg.CAData) + string(cfg.CertData) + string(cfg.KeyData) + cfg.BearerToken; got != want {
			t.Errorf("context %q: got %q, want %q", context, got, want)
		}
	}
}

func TestEmbedKubeconfig_RefusesAnUnquotedTag(t *testing.T) {
	path := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(path, []byte("users:\n- name: a\n  user:\n    token: !pw\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := embedKubeconfig(path, ""); err == nil || !strings.Contains(err.Error(), "config:4: YAML reads text that begins with !") {
		t.Errorf("error = %v", err)
	}
}
