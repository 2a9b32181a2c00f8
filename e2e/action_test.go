//go:build slow

package e2e

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func runTool(t *testing.T, dir, program string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

// runAction runs the steps of action.yml as a GitHub runner would, and returns what they print, followed by their outputs.
// with has the inputs, and any expressions that begin with "github.".
func runAction(t *testing.T, with map[string]string) (string, error) {
	t.Helper()
	var action struct {
		Inputs map[string]struct{ Default string }
		Runs   struct {
			Steps []struct {
				Env map[string]string
				Run string
			}
		}
	}
	text, err := os.ReadFile("../action.yml")
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(text, &action); err != nil {
		t.Fatal(err)
	}
	expressions := map[string]string{"github.action_ref": "v0.1.0"}
	for name, input := range action.Inputs {
		expressions["inputs."+name] = input.Default
	}
	for name, value := range with {
		if !strings.HasPrefix(name, "github.") {
			name = "inputs." + name
		}
		expressions[name] = value
	}
	home, output := t.TempDir(), ""
	for _, step := range action.Runs.Steps {
		added, _ := os.ReadFile(filepath.Join(home, "path")) // absent before the first step
		cmd := exec.Command("bash", "-eo", "pipefail", "-c", step.Run)
		cmd.Env = []string{
			"PATH=" + strings.ReplaceAll(string(added), "\n", ":") + "/usr/bin:/bin", "HOME=" + home,
			"RUNNER_OS=Linux", "RUNNER_ARCH=X64", "RUNNER_TEMP=" + home, "GITHUB_PATH=" + filepath.Join(home, "path"),
			"GITHUB_OUTPUT=" + filepath.Join(home, "outputs"), "GITHUB_STEP_SUMMARY=" + filepath.Join(home, "summary"),
		}
		for name, value := range step.Env {
			cmd.Env = append(cmd.Env, name+"="+expressions[regexp.MustCompile(`[\w.]+`).FindString(value)])
		}
		out, err := cmd.CombinedOutput()
		if output += string(out); err != nil {
			return output, err
		}
	}
	outputs, _ := os.ReadFile(filepath.Join(home, "outputs")) // absent if there are none
	return output + string(outputs), nil
}

// serveReleases builds the client, and serves it as a release. Below /damaged, its archive is not the one in the checksums.
func serveReleases(t *testing.T) *httptest.Server {
	const archive = "fairlead-client_0.1.0_linux_amd64.tar.gz"
	dir := t.TempDir()
	runTool(t, ".", "go", "build", "-tags", "client", "-o", dir, "../cmd/fairlead")
	runTar(t, "-czf", filepath.Join(dir, archive), "-C", dir, "fairlead")
	content, err := os.ReadFile(filepath.Join(dir, archive))
	if err != nil {
		t.Fatal(err)
	}
	releases := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v0.1.0/SHA256SUMS", "/damaged/v0.1.0/SHA256SUMS":
			fmt.Fprintf(w, "%x  %s\n", sha256.Sum256(content), archive)
		case "/v0.1.0/" + archive:
			w.Write(content)
		default:
			w.Write(append(content, 0))
		}
	}))
	t.Cleanup(releases.Close)
	return releases
}

func TestAction_DeploysWithTheClient(t *testing.T) {
	t.Parallel()
	releases, w := serveReleases(t), newFixture(t)
	w.up()
	token := strings.TrimSpace(w.must("auth", "add-user", "ci", "--role", "deployer", "--service", "web", "--quiet").stdout)
	manifest := func(command string) string {
		path := filepath.Join(t.TempDir(), "a service.yaml")
		text := "{apiVersion: fairlead.dev/v1, kind: Service, metadata: {name: web}, spec: {template: {spec: {containers: [{command: " + command + "}]}}}}"
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	good, bad := manifest(`[python3, -m, http.server, "$(PORT)"]`), manifest(`[sh, -c, "exit 1"]`)
	for _, tc := range []struct {
		name, input, value string
		fails              bool
	}{
		{"good release", "args", "--wait 2m", false},
		{"bad release", "file", bad, true},
		{"damaged download", "releases", releases.URL + "/damaged", true},
		{"branch instead of a release", "version", "main", true},
		{"no token", "token", "", true},
		{"preview without a pull request", "preview", "true", true},
		{"preview that is not a switch", "preview", "pr-12", true},
	} {
		with := map[string]string{"api": "https://" + w.api, "token": token, "file": good, "releases": releases.URL}
		with[tc.input] = tc.value
		if out, err := runAction(t, with); (err != nil) != tc.fails {
			t.Errorf("%s: error %v\n%s", tc.name, err, out)
		}
		if code, body, _ := w.get("web", "/"); code != http.StatusOK {
			t.Errorf("after %s, the service answers %d %s", tc.name, code, body)
		}
	}
}
