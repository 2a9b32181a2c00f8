//go:build privileged

package e2e

import (
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestExposure_OnlyWhatWasAskedForIsServed(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	const outside = "192.0.2.5"
	if out, err := exec.Command("ip", "address", "add", outside+"/32", "dev", "lo").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	w := newFixture(t)
	_, port, _ := net.SplitHostPort(w.gateway)
	w.gateway = "0.0.0.0:" + port
	w.up()
	status := func(from, host string) int {
		t.Helper()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+net.JoinHostPort(from, port), nil)
		req.Host = host
		resp, err := new(http.Transport).RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		return resp.StatusCode
	}
	await := func(from, host string, want int) {
		t.Helper()
		eventually(t, host+" answers "+from+" with "+http.StatusText(want), func() bool { return status(from, host) == want })
	}
	apply := func(apiVersion, metadata string) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "web.yaml")
		text := "{apiVersion: " + apiVersion + ", kind: Service, metadata: {name: web, " + metadata + "}, " +
			"spec: {template: {spec: {containers: [{command: [" + testapp + "]}]}}}, fairlead: {hostNames: [web.example.com]}}"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		w.must("apply", "-f", file)
	}
	refused := func(from string, hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if got := status(from, host); got != http.StatusNotFound {
				t.Errorf("%s answers %s with %d, want 404", host, from, got)
			}
		}
	}

	apply("serving.knative.dev/v1", "annotations: {run.googleapis.com/ingress: all}")
	refused(outside, "web.example.com")
	refused("127.0.0.1", "web.example.com", "web.localhost")

	apply("fairlead.dev/v1", "labels: {networking.knative.dev/visibility: public}")
	await(outside, "web.example.com", http.StatusOK)
	await("127.0.0.1", "web.localhost", http.StatusOK)
	refused(outside, "web.localhost", "web", "web.fairlead.internal")

	w.must("deploy", "web", "--visibility", "cluster-local")
	await(outside, "web.example.com", http.StatusNotFound)
	apply("fairlead.dev/v1", "labels: {release: next}")
	refused(outside, "web.example.com")
	refused("127.0.0.1", "web.localhost")
}
