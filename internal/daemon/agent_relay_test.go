package daemon

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// An agent that starts during a control-plane outage can still get views from a relay.
func TestAgent_UsesRelayDuringOutage(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	data := tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	relay := run(t, relayRunner(options.Join{Name: "r1", Control: []string{api}, Token: createToken(t, data, "relay")}, anyPort), tempDataDir(t))
	relayAddr := relay.waitFor(`subscribers ([0-9.:]+)`)[1]
	for _, service := range []string{"pay", "mail"} {
		if code, _, errs := fairlead(t, data, "set", service, "endpoints=[{address: '127.0.0.1:9', zone: z}]"); code != 0 {
			t.Fatal(errs)
		}
		waitForOutput(t, data, "127.0.0.1:9", "resolve", service)
	}
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte("web token-of-the-web-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	start := func(name, identity string) (call func(path string) (status int, body map[string]any)) {
		agentData := tempDataDir(t)
		a := run(t, agentRunner(options.Agent{
			Join: options.Join{Name: name, Control: []string{relayAddr}}, IdentityDir: identity,
			Socket: filepath.Join(filepath.Dir(agentData), name+".sock"), Listen: anyPort, AccessTokensFile: tokens,
		}), agentData)
		port := a.waitFor(`agent is up: ` + name + ` on \S+ and http://([0-9.:]+)/`)[1]
		return func(path string) (int, map[string]any) {
			t.Helper()
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+port+path, nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Authorization", "Bearer token-of-the-web-1")
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			raw, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}
			out := map[string]any{}
			if err := json.Unmarshal(raw, &out); err != nil {
				t.Fatalf("%s: %v", raw, err)
			}
			return resp.StatusCode, out
		}
	}
	mustResolve := func(call func(string) (int, map[string]any), service string) {
		t.Helper()
		var last map[string]any
		if pollUntil(ctx, func() bool {
			status, body := call("/v1/resolve/" + service + "?wait=1s")
			last = body
			return status == http.StatusOK
		}) != nil {
			t.Fatalf("cannot resolve %s: %v", service, last)
		}
	}
	first := start("m1", issueCaller(t, data, "m1"))
	mustResolve(first, "pay")
	if _, s := first("/v1/status"); s["server"] != relayAddr || s["connected"] != true {
		t.Errorf("status = %v, want connected to the relay", s)
	}
	mustResolve(first, "mail") // makes the relay cache the view
	second := issueCaller(t, data, "m2")
	stopRoles(t, control)
	late := start("m2", second)
	mustResolve(late, "mail")
	if _, s := late("/v1/status"); s["server"] != relayAddr || s["connected"] != true {
		t.Errorf("status during the outage = %v, want connected to the relay", s)
	}
}
