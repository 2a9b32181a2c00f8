package daemon

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func controlRunnerAt(api string) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Control(ctx, options.Control{Process: p, API: api, Ops: anyPort})
	}
}

func gatewayRunner(j options.Join) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Gateway(ctx, options.Gateway{Process: p, Join: j, Listen: anyPort, HostListen: anyPort, Ops: anyPort})
	}
}

func hostRunner(j options.Join) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Host(ctx, options.Host{Process: p, Join: j, Zone: "a", Ops: anyPort, Advertise: "127.0.0.1"})
	}
}

func proberRunner(j options.Join) func(context.Context, options.Process) error {
	return func(ctx context.Context, p options.Process) error {
		return Roles{}.Prober(ctx, options.Prober{Process: p, Join: j, Zone: "a", Ops: anyPort})
	}
}

// startControl starts a control plane and returns it with its API address.
func startControl(t *testing.T, data, api string) (*role, string) {
	t.Helper()
	r := run(t, controlRunnerAt(api), data)
	return r, r.waitFor(`control is up: API ([0-9.:]+)`)[1]
}

func createToken(t *testing.T, data, role string) string {
	t.Helper()
	code, out, errs := fairlead(t, data, "token", "create", "--role", role)
	if code != 0 {
		t.Fatalf("exit %d: %s", code, errs)
	}
	return strings.TrimSpace(out)
}

// waitForOutput repeats a CLI command until its output contains want.
func waitForOutput(t *testing.T, data, want string, args ...string) {
	t.Helper()
	if err := pollUntil(t.Context(), func() bool {
		_, out, _ := fairlead(t, data, args...)
		return strings.Contains(out, want)
	}); err != nil {
		t.Fatalf("%v never printed %q: %v", args, want, err)
	}
}

func TestGateway_AdvertisesAnotherAddress(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	o := options.Gateway{
		Join:   options.Join{Name: "gw-1", Control: []string{api}, Token: createToken(t, data, "gateway")},
		Listen: anyPort, HostListen: anyPort, Ops: anyPort, Advertise: netip.MustParseAddr("203.0.113.9"),
	}
	gw := run(t, func(ctx context.Context, p options.Process) error {
		o.Process = p
		return Roles{}.Gateway(ctx, o)
	}, data)
	port := gw.waitFor(`requests http://127.0.0.1:(\d+)/`)[1]
	waitForOutput(t, data, " yes ", "get", "gateways")
	if _, out, _ := fairlead(t, data, "get", "gateways", "-o", "json"); !strings.Contains(out, `"203.0.113.9:`+port+`"`) {
		t.Errorf("the gateway is not listed at the advertised address with port %s:\n%s", port, out)
	}
}

func TestRoles_JoinWithTokens(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	j := options.Join{Name: "gw-1", Control: []string{api}, Token: createToken(t, data, "gateway")}
	gw := run(t, gatewayRunner(j), data)
	gw.waitFor("gateway is up: gw-1")
	h := run(t, hostRunner(options.Join{Name: "h-1", Control: []string{api}, Token: createToken(t, data, "host")}), data)
	h.waitFor("host is up: h-1")
	waitForOutput(t, data, " yes ", "get", "gateways")
	waitForOutput(t, data, " yes ", "get", "hosts")
	pj := options.Join{Name: "p-1", Control: []string{api}, Token: createToken(t, data, "prober")}
	p := run(t, proberRunner(pj), data)
	ops := p.waitFor("prober is up: p-1 in zone a, ops http://([0-9.:]+)/")[1]
	waitForOutput(t, data, "p-1     a     yes ", "get", "probers")
	if err := pollUntil(t.Context(), func() bool { code, _ := get(t, "http://"+ops+"/readyz"); return code == 200 }); err != nil {
		t.Error("the connected prober is not ready")
	}
	// Two probers with the same name would keep replacing each other's stream.
	if err := run(t, proberRunner(pj), data).wait(); !errors.Is(err, errcode.Invalid) || !strings.Contains(err.Error(), "in use by another process") {
		t.Errorf("duplicate prober: error = %v, want directory in use", err)
	}

	// A gateway leaves the cluster on a clean shutdown.
	if err := gw.stop(); err != nil {
		t.Error(err)
	}
	if _, out, _ := fairlead(t, data, "get", "gateways"); strings.Contains(out, "gw-1") {
		t.Errorf("the stopped gateway is still listed:\n%s", out)
	}
	// The gateway keeps its identity, so it restarts without a token.
	j.Token = ""
	run(t, gatewayRunner(j), data).waitFor("gateway is up: gw-1")
	waitForOutput(t, data, " yes ", "get", "gateways")
}

func TestJoin_RejectsInvalidTokens(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	used := createToken(t, data, "gateway")
	run(t, gatewayRunner(options.Join{Name: "gw-1", Control: []string{api}, Token: used}), data).waitFor("gateway is up")
	for name, j := range map[string]options.Join{
		"no token":        {Name: "gw-2", Control: []string{api}},
		"used token":      {Name: "gw-2", Control: []string{api}, Token: used},
		"prober token":    {Name: "gw-2", Control: []string{api}, Token: createToken(t, data, "prober")},
		"host token":      {Name: "gw-2", Control: []string{api}, Token: createToken(t, data, "host")},
		"malformed token": {Name: "gw-2", Control: []string{api}, Token: "fl1.x"},
		"invalid name":    {Name: "../x", Control: []string{api}, Token: used},
	} {
		err := run(t, gatewayRunner(j), data).wait()
		if !errors.Is(err, errcode.Invalid) && !errors.Is(err, errcode.Unauthenticated) {
			t.Errorf("%s: error = %v (%s), want Invalid or Unauthenticated", name, err, errcode.CodeOf(err))
		}
	}
}

func TestGateway_RejoinsAfterCAChange(t *testing.T) {
	t.Parallel()
	data, gatewayData := tempDataDir(t), tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	if err := os.MkdirAll(gatewayData, 0o700); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(gatewayData, "token")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(createToken(t, data, "gateway"))
	gw := run(t, gatewayRunner(options.Join{Name: "gw", Control: []string{api}, TokenFile: file}), gatewayData)
	ops := gw.waitFor(`gateway is up: .* ops http://([0-9.:]+)/`)[1]
	waitForOutput(t, data, " yes ", "get", "gateways")

	if err := control.stop(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	startControl(t, data, api)
	gw.waitFor("the control plane uses a different CA; serving")
	if code, body := get(t, "http://"+ops+"/readyz"); code != 503 || !strings.Contains(body, "different CA") {
		t.Errorf("/readyz = %d, want 503 and a CA mismatch: %s", code, body)
	}
	if _, body := get(t, "http://"+ops+"/metrics"); !strings.Contains(body, `fairlead_identity_ca_mismatch{name="gw",role="gateway"} 1`) {
		t.Error("fairlead_identity_ca_mismatch is not 1")
	}
	write(createToken(t, data, "gateway"))
	gw.waitFor("CA mismatch resolved")
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) { // until its first route table arrives
		if code, body := get(t, "http://"+ops+"/readyz"); code == 200 {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("/readyz = %d, want 200: %s", code, body)
		}
	}
	waitForOutput(t, data, " yes ", "get", "gateways")
}

func TestRelayHost_CannotCoverAReplica(t *testing.T) {
	t.Parallel()
	for _, entry := range []string{"localhost", "127.0.0.0/8", "::1"} {
		err := run(t, controlRunner(options.ControlPlane{RelayHosts: options.HostList{entry}}), t.TempDir()).wait()
		if errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("with --relay-host %s, the replica ended with %v", entry, err)
		}
	}
}
