package daemon

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// askGateway returns the gateway's error code for a request to host, or else the response body.
func askGateway(t *testing.T, address, host string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/", nil)
	noError(t, err)
	req.Host, req.Close = host, true
	resp, err := http.DefaultClient.Do(req)
	noError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	noError(t, err)
	return cmp.Or(resp.Header.Get("Fairlead-Error"), string(body))
}

// serveText starts a file server whose index page is text.
func serveText(t *testing.T, text string) (address, dir string) {
	dir = t.TempDir()
	noError(t, os.WriteFile(filepath.Join(dir, "index.html"), []byte(text), 0o600))
	s := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String(), dir
}

func TestExpose_StaticAndLeasedServices(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	public, internal := porttest.Free(t), porttest.Free(t)
	o := options.Gateway{
		Join:   options.Join{Name: "gw", Control: []string{api}, Token: createToken(t, data, "gateway")},
		Listen: public, HostListen: anyPort, Ops: anyPort, Listeners: options.Listeners{InternalListen: internal},
	}
	startGateway := func() *role {
		r := run(t, func(ctx context.Context, p options.Process) error {
			o.Process = p
			return Roles{}.Gateway(ctx, o)
		}, data)
		r.waitFor("gateway is up")
		return r
	}
	await := func(address, host, want string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if pollUntil(ctx, func() bool { return askGateway(t, address, host) == want }) != nil {
			t.Fatalf("%s: got %q, want %q", host, askGateway(t, address, host), want)
		}
	}
	gateway := startGateway()
	run(t, proberRunner(options.Join{Name: "p", Control: o.Control, Token: createToken(t, data, "prober")}), data)

	static, _ := serveText(t, "static")
	for _, name := range []string{"pay", "private", "deleted"} {
		mustRun(t, data, "set", name, "endpoints="+static+",127.0.0.1:1")
	}
	waitForOutput(t, data, "NotExposed", "explain", "pay", "-o", "json")
	leased, webroot := serveText(t, "leased")
	lease := spawn(t, "--data", data, "discovery", "register", "legacy", "--address", leased, "--webroot", webroot)
	waitForOutput(t, data, leased, "resolve", "legacy")
	await(public, "pay.localhost", "unknown-host")
	await(internal, "legacy.localhost", "unknown-host")

	mustRun(t, data, "expose", "pay", "--host-name", "*.example.com")
	mustRun(t, data, "expose", "legacy", "--host-name", "legacy.example.com")
	mustRun(t, data, "expose", "private", "--visibility", "cluster-local")
	mustRun(t, data, "expose", "deleted")
	await(public, "a.example.com", "static")
	await(public, "legacy.example.com", "leased")
	await(internal, "private.localhost", "static")
	await(public, "deleted.localhost", "static")

	// The servers keep running, so only the views can stop the traffic.
	lease.signal(os.Interrupt)
	mustRun(t, data, "set", "deleted", "endpoints-")
	await(public, "legacy.localhost", "no-instances")
	await(public, "deleted.localhost", "no-instances")
	mustRun(t, data, "set", "legacy", "exposure-")
	await(public, "legacy.localhost", "unknown-host")

	noError(t, control.stop())
	noError(t, gateway.stop())
	startGateway()
	for range 10 { // some attempts are refused and retried
		for _, c := range []struct{ address, host, want string }{
			{public, "a.example.com", "static"},
			{internal, "private.localhost", "static"},
			{public, "private.localhost", "unknown-host"},
			{public, "legacy.localhost", "unknown-host"},
		} {
			if got := askGateway(t, c.address, c.host); got != c.want {
				t.Fatalf("%s after a restart without the control plane: got %q, want %q", c.host, got, c.want)
			}
		}
	}
}
