//go:build slow

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// registeringAgent is an agent with a --register file and the Consul API.
type registeringAgent struct {
	*process
	w                          *fixture
	dir, file, consul, control string
}

func newRegisteringAgent(w *fixture, control, file string) *registeringAgent {
	a := &registeringAgent{w: w, dir: filepath.Join(w.data, "vm"), file: filepath.Join(w.data, "services.yaml"), consul: porttest.Free(w.t), control: control}
	a.write(file)
	return a
}

func (a *registeringAgent) write(file string) {
	if err := os.WriteFile(a.file, []byte(file), 0o600); err != nil {
		a.w.t.Fatal(err)
	}
}

func (a *registeringAgent) args(extra ...string) []string {
	return append([]string{
		"agent", "--name", "vm-1", "--zone", "z1", "--control", a.control, "--data", a.dir, "--ops", "127.0.0.1:0",
		"--register", a.file, "--consul-api", a.consul,
	}, extra...)
}

func (a *registeringAgent) start(extra ...string) {
	a.process = a.w.start(a.args(extra...)...)
	a.waitFor("agent is up")
}

func (a *registeringAgent) join() {
	a.start("--token", strings.Fields(a.w.must("token", "create", "--role", "agent").stdout)[0])
}

// await waits until the registration with the ID has the state or reason, and returns its instance.
func (a *registeringAgent) await(id, want string) (instance string) {
	a.t.Helper()
	caller := newAgentCaller(a.t, filepath.Join(a.dir, "agent.sock"), "")
	eventually(a.t, id+" is "+want, func() bool {
		var status struct {
			Registrations []struct{ ID, State, Reason, Instance string }
		}
		body, _ := caller.get("/v1/registrations")
		_ = json.Unmarshal(body, &status) // a failure leaves it empty
		for _, r := range status.Registrations {
			if instance = r.Instance; r.ID == id && (r.State == want || r.Reason == want) {
				return true
			}
		}
		return false
	})
	return instance
}

func (a *registeringAgent) put(path, body string) (int, string) {
	a.t.Helper()
	req, _ := http.NewRequest(http.MethodPut, "http://"+a.consul+"/v1/agent/"+path, strings.NewReader(body))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		a.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func TestAgent_RegistersUnmodifiedNginx(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	control := w.up()
	dir, port := t.TempDir(), strings.TrimPrefix(porttest.Free(t), "127.0.0.1:")
	conf := `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; client_body_temp_path b; proxy_temp_path p;
		fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
		server { listen 127.0.0.7:` + port + `; location / { return 200 "vms"; } location /healthz { if (-f ` + dir + `/sick) { return 503; } return 200; } } }`
	if err := os.WriteFile(filepath.Join(dir, "conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	w.startCommand(exec.Command("nginx", "-e", "stderr", "-p", dir, "-c", "conf"))
	w.must("set", "ledger", "sources={name: vms, registered: {agents: [vm-*]}}", "exposure={}")
	w.must("set", "vault", "sources={name: vms, registered: {agents: [db-*]}}")

	a := newRegisteringAgent(w, w.api, "services: [{name: ledger}]")
	if r := w.run(a.args()...); r.code != 2 || !strings.Contains(r.stderr, a.file) {
		t.Errorf("with an invalid file: exit %d\n%s", r.code, r.all())
	}
	file := func(tag string) string {
		return fmt.Sprintf(`services:
  - {name: ledger, address: 127.0.0.7, port: %s, tags: [%s], check: {kind: http, path: /healthz, interval: 1s}}
  - {name: remote, address: 192.0.2.1, port: 80}`, port, tag)
	}
	a.write(file("blue"))
	a.join()
	id := a.await("ledger", "registered")
	a.await("remote", "AddressUnproven")
	listed := func(want string) {
		t.Helper()
		eventually(t, "the instance is "+want, func() bool {
			out := w.run("instances", "ledger", "-o", "json").stdout
			return strings.Contains(out, id) && strings.Contains(out, "z1") && strings.Contains(out, want)
		})
	}
	serves := func() bool {
		code, _, _, _ := w.tryGet("ledger", "/")
		return code == http.StatusOK
	}
	eventually(t, "the gateway reaches nginx", serves)
	if code, body := a.put("service/register", `{"Name": "vault", "Port": 1}`); code != http.StatusForbidden || !strings.Contains(body, "vm-1") {
		t.Errorf("registering a service that allows other agents: %d %s", code, body)
	}

	// Neither an edit nor a stopped agent interrupts the traffic, even once the lease has run out.
	load := w.startLoad("ledger", "/", 1)
	a.write(file("green"))
	eventually(t, "clients see the new tag", func() bool {
		resp, err := http.Get("http://" + a.consul + "/v1/health/service/ledger?passing&tag=green")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return strings.Contains(string(body), "127.0.0.7")
	})
	a.signal(syscall.SIGTERM)
	if err := a.wait(); err != nil {
		t.Errorf("the agent's exit: %v", err)
	}
	control.waitFor("an agent has stopped renewing a lease")
	load.waitMore(100)
	listed("serving")
	a.start()
	if again := a.await("ledger", "registered"); again != id {
		t.Errorf("after the agent's restart the instance is %s, want %s", again, id)
	}
	load.finish()

	// A program registers during an outage.
	control.kill()
	if code, body := a.put("service/register", `{"Name": "app", "Port": 2, "Check": {"TTL": "1h"}}`); code != http.StatusOK {
		t.Errorf("registering during an outage: %d %s", code, body)
	}
	a.kill()
	a.start()
	w.up()
	if a.await("app", "registered"); a.await("ledger", "registered") != id {
		t.Error("the instance has another ID after the outage")
	}

	if err := os.WriteFile(filepath.Join(dir, "sick"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	listed("self-reported-unready")
	a.write("services: []")
	eventually(t, "the instance is removed", func() bool { return !strings.Contains(w.run("instances", "ledger", "-o", "json").stdout, id) })
}

func TestAgent_RegistersThroughAStandby(t *testing.T) {
	t.Parallel()
	c := newHACluster(t)
	const entry = "services:\n  - {name: ledger, address: 127.0.0.7, port: 1}\n"
	a := newRegisteringAgent(c.fixture, c.b.api+","+c.a.api, entry)
	a.join()
	id := a.await("ledger", "registered")
	c.a.kill()
	c.waitLeader(c.b)
	a.write(entry + "  - {name: cache, port: 2}")
	if a.await("cache", "registered"); a.await("ledger", "registered") != id {
		t.Error("the instance has another ID after the election")
	}
}
