//go:build cloud

package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/haproxytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// expectOutput runs a command, and checks its exit code and that its output contains each text.
func (w *fixture) expectOutput(command string, code int, texts ...string) {
	w.t.Helper()
	r := w.run(strings.Fields(command)...)
	w.t.Logf("$ fairlead %s\n%s", command, r.all())
	for _, text := range texts {
		if r.code != code || !strings.Contains(r.all(), text) {
			w.t.Errorf("exit code %d, want %d and %q", r.code, code, text)
		}
	}
}

// fetchOK returns the body of a successful response.
func fetchOK(url string) (string, error) {
	resp, err := http.Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, body)
	}
	return string(body), err
}

func TestSink_HAProxyFailsNoRequest(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w, h := newFixture(t), haproxytest.Start(t)
	up := w.up()
	w.must("deploy", "hello", "--instances", "3", "--", testapp)
	add := "set sink/edge service=hello haproxy.address=" + h.API + " haproxy.backend="
	w.expectOutput(add+"missing", 2, "no backend")
	w.expectOutput(add+"web --dry-run", 0, "(dry run)", "add 127.0.0.1:")
	if w.expectOutput("get sinks", 0, "None found"); len(h.Servers()) > 0 {
		t.Fatal("a dry run added servers")
	}
	w.expectOutput(add+"web", 0, "created")
	eventually(t, "HAProxy has all instances", func() bool { return len(h.Servers()) == 3 })

	ctx, cancel := context.WithCancel(t.Context())
	l := &load{t: t, stop: cancel}
	for range 4 {
		l.wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := fetchOK("http://" + h.Frontend + "/sleep?for=50ms"); err != nil {
					l.fail(err.Error())
					return
				}
				l.succeeded.Add(1)
			}
		})
	}
	for _, step := range [][]string{{"deploy", "hello", "--", testapp2}, {"restart", "hello"}, {"scale", "hello", "1"}, {"scale", "hello", "2"}} {
		l.waitMore(20)
		w.must(step...)
	}
	up.kill()
	l.waitMore(20)
	w.up()
	w.must("restart", "hello")
	l.waitMore(20)
	l.finish()

	eventually(t, "the sink is synced", func() bool { return strings.Contains(w.must("get", "sinks", "-o", "json").stdout, "SINK_STATE_SYNCED") })
	manifest := filepath.Join(t.TempDir(), "sink.yaml")
	if err := os.WriteFile(manifest, []byte("apiVersion: fairlead.dev/v1\nkind: Sink\nmetadata: {name: edge}\n"+
		"spec: {service: hello, haproxy: {address: '"+h.API+"', backend: web}}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.expectOutput("apply -f "+manifest, 0, "sink/edge unchanged")
	w.expectOutput("explain hello", 0, "Sink edge")
	if metrics, err := fetchOK("http://" + w.ops + "/metrics"); !strings.Contains(metrics, `fairlead_sink_entries{sink="edge"} 2`) {
		t.Errorf("the metrics lack the sink's entries: %v", err)
	}
	w.expectOutput("delete sink/edge", 2, "--force")
	w.must("delete", "hello")
	eventually(t, "HAProxy has no servers", func() bool { return len(h.Servers()) == 0 })
	w.expectOutput("delete sink/edge", 0, "edge")
}

func TestSink_AWS(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w, m := newFixture(t), awstest.Start(t)
	m.Setenv(t)
	vpc, _ := m.CreateSubnet(t)
	arn := m.Query(t, "elasticloadbalancing:CreateTargetGroup", "Name", "web", "Protocol", "HTTP", "Port", "80", "VpcId", vpc, "TargetType", "ip").Get("TargetGroupArn")
	m.Query(t, "elasticloadbalancing:RegisterTargets", "TargetGroupArn", arn, "Targets.member.1.Id", "10.200.0.9", "Targets.member.1.Port", "80")
	await := func(want string) {
		t.Helper()
		eventually(t, "the targets are "+want, func() bool {
			return strings.Join(m.Query(t, "elasticloadbalancing:DescribeTargetHealth", "TargetGroupArn", arn).All("Id"), " ") == want
		})
	}
	up := w.up()
	w.must("set", "web", "endpoints=10.200.0.1:80,10.200.0.2:80", noProbes)
	m.EnforceIAM(t)
	w.expectOutput("set sink/alb service=web interval=1s targetGroup.arn="+arn, 1, "PermissionDenied", "allow elasticloadbalancing:DescribeTargetGroups")
	m.EnforceIAM(t, "../deploy/iam/target-group-sink.json", "../deploy/iam/cloud-map-sink.json", "../deploy/iam/route53-sink.json")
	await("10.200.0.9 10.200.0.1 10.200.0.2")
	for call, command := range map[string]string{
		"GetService":             "set sink/map service=web cloudMap.serviceId=srv-missing",
		"ListResourceRecordSets": "set sink/dns service=web route53.zoneId=Z1 route53.record=web.example.test",
	} {
		// The emulator loads each service on first use, and a sink whose destination is that slow is accepted.
		eventually(t, call+" answers", func() bool { return w.run(strings.Fields(command+" --dry-run")...).code == 2 })
		w.expectOutput(command, 2, call)
	}

	up.kill()
	w.up()
	w.must("set", "web", "endpoints=10.200.0.1:80")
	await("10.200.0.9 10.200.0.1")
	w.expectOutput("delete sink/alb --dry-run", 0, "10.200.0.1:80")
	w.expectOutput("delete sink/alb", 0, "alb")
	await("10.200.0.9")
}

func TestPrometheus_DiscoversThroughAgent(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w, dir := newFixture(t), t.TempDir()
	up := w.up()
	w.must("set", "web", "endpoints={address: "+w.ops+", zone: zone-a}")
	w.must("identity", "caller", "monitoring", "--out", filepath.Join(dir, "identity"))
	listen, web := porttest.Free(t), porttest.Free(t)
	const token = "0123456789abcdef"
	for name, text := range map[string]string{"tokens": "prometheus " + token, "prometheus.yml": `
scrape_configs:
  - job_name: fairlead
    scrape_interval: 1s
    http_sd_configs:
      - {url: "http://` + listen + `/v1/prometheus/web", refresh_interval: 1s, authorization: {type: Bearer, credentials: ` + token + `}}
    relabel_configs:
      - {source_labels: [__meta_fairlead_zone], target_label: zone}
`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w.start("agent", "--data", filepath.Join(w.data, "monitoring"), "--control", w.api, "--identity", filepath.Join(dir, "identity"),
		"--tokens", filepath.Join(dir, "tokens"), "--listen", listen, "--ops", porttest.Free(t)).waitFor("agent is up")
	if _, err := fetchOK("http://" + listen + "/v1/prometheus/web"); err == nil {
		t.Error("a request without a token succeeded")
	}
	// runPrometheus starts Prometheus without any state, and waits for the target to be up or down.
	runPrometheus := func(health string) {
		cmd := exec.Command("prometheus", "--config.file", filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path", t.TempDir(), "--web.listen-address", web)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := cmd.Start(); err != nil {
			t.Fatalf("cannot start Prometheus (run scripts/deps.sh all): %v", err)
		}
		defer func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		}()
		eventually(t, "the target is "+health, func() bool {
			body, _ := fetchOK("http://" + web + "/api/v1/targets")
			return strings.Contains(body, `"health":"`+health+`"`) && strings.Contains(body, `"zone":"zone-a"`)
		})
	}
	runPrometheus("up")
	up.kill() // the target is the control plane's own metrics port
	runPrometheus("down")
}
