//go:build integration

package rpcauth

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestOperatorCredential_WorksWithCurl(t *testing.T) {
	p := startServer(t, nil)
	dir, _ := operatorConfig(t, p)
	_, port, _ := strings.Cut(p.addr, ":")
	for _, host := range []string{"localhost", "127.0.0.1"} {
		args := []string{
			"--silent", "--show-error", "--fail-with-body", "--max-time", "20", "-H", "Content-Type: application/json", "-d", `"x"`,
			"--cacert", filepath.Join(dir, identity.OperatorCA), "--cert", filepath.Join(dir, identity.OperatorCert), "--key", filepath.Join(dir, identity.OperatorKey),
		}
		url := "https://" + host + ":" + port + "/" + operatorAPI
		for _, version := range []string{"--http1.1", "--http2"} {
			out, err := exec.Command("curl", append(slices.Clone(args), version, "--resolve", "localhost:"+port+":127.0.0.1", url)...).CombinedOutput()
			if err != nil || !strings.HasSuffix(string(out), ` spiffe://fairlead/operator/jane"`) {
				t.Errorf("curl %s to %s (Debian's package curl): %s, %v", version, host, out, err)
			}
		}
	}
	url := "https://" + p.addr + "/" + operatorAPI
	out, err := exec.Command("curl", "--silent", "--cacert", filepath.Join(dir, identity.OperatorCA), "-H", "Content-Type: application/json", "-d", `"x"`, url).CombinedOutput()
	if err != nil || !strings.Contains(string(out), `"code":"unauthenticated"`) {
		t.Errorf("curl without a certificate: %s, %v", out, err)
	}
}
