//go:build cloud

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

const (
	chartDir              = "../deploy/helm/fairlead"
	chartImageAndDatabase = "--set=image.repository=fairlead,image.tag=test,database.secretName=database"
	chartRequired         = chartImageAndDatabase + ",bucket.url=s3://fairlead"
)

func TestHelm_ChecksValues(t *testing.T) {
	caFile := filepath.Join(t.TempDir(), "ca.crt")
	cert, _ := tlstest.PEM(t, time.Hour, "ca")
	if err := os.WriteFile(caFile, cert, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ command, flags, wantError string }{
		{"lint", chartRequired + " --strict", ""},
		{"template", "", "'/database': missing property 'secretName'"},
		{"template", chartRequired + ",bucket.url=/data", "/bucket/url"},
		{"template", chartRequired + ",control.replica=1", "'replica' not allowed"},
		{"template", chartRequired + ",keys.existingSecret=keys", "set keys.caCertificate"},
		{"template", chartRequired + ",keys.existingSecret=keys,keys.caCertificate=junk", "only PEM certificates"},
		{"template", chartRequired + ",keys.existingSecret=keys --set-file=keys.caCertificate=" + caFile, ""},
		{"template", chartRequired + ",podSecurityContext.fsGroup=1", "remove podSecurityContext.fsGroup"},
		{"template", chartRequired + " --name-template=1a", "not a valid Service name"},
		{"template", chartRequired + " --name-template=a.b", "not a valid Service name"},
		{"template", chartRequired + ",relay.enabled=false,gateway.enabled=false,agent.enabled=false,prober.enabled=false", ""},
	} {
		out, err := exec.Command("helm", append([]string{c.command, chartDir}, strings.Fields(c.flags)...)...).CombinedOutput()
		if (err != nil) != (c.wantError != "") || !strings.Contains(string(out), c.wantError) {
			t.Errorf("helm %s %s: %v, want the error %q:\n%s", c.command, c.flags, err, c.wantError, out)
		}
	}
}

// helmRelease is the chart, installed in a namespace that enforces the restricted Pod Security Standard.
type helmRelease struct {
	*kubelet
	w *fixture // sends requests to the gateways' Service
}

const (
	helmPassword = "database-password"
	helmToken    = "token-of-the-shop-workload"
	helmValues   = `
bucket: {url: "s3://fairlead?endpoint=http://` + nodeIP + `:9000", region: us-east-1, credentialsSecret: bucket}
control:
  replicas: 2
  serviceAccountAnnotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::123456789012:role/fairlead"}
relay: {replicas: 1}
gateway: {shutdownDelaySeconds: 1, tlsSecret: tls}
agent: {tokensSecret: tokens}
manifests:
- {apiVersion: fairlead.dev/v1, kind: IdentityBinding, metadata: {name: first}, spec: {caller: batch, awsRole: "arn:aws:iam::123456789012:role/batch"}}
`
	helmPods = 9
)

func newHelmRelease(t *testing.T) *helmRelease {
	c := kubetest.Start(t)
	c.AddNamespace("fairlead")
	c.Kubectl("label", "namespace", "fairlead", "pod-security.kubernetes.io/enforce=restricted")
	r := &helmRelease{w: newFixture(t)}
	database, bucket := postgrestest.Start(t), s3test.Start(t)
	bucket.CreateBucket(t, "fairlead", false)
	r.kubelet = newKubelet(t, c, "fairlead", "zone-a", "zone-b")
	r.forward(nodeIP+":5432", "unix", func() string { return filepath.Join(database.Dir, ".s.PGSQL.5432") })
	r.forward(nodeIP+":9000", "tcp", func() string { return strings.TrimPrefix(bucket.Endpoint, "http://") })
	cert, key := tlstest.PEM(t, time.Hour, "payments.localhost")
	for name, data := range map[string]map[string]string{
		"database": {"url": "postgres://postgres:" + helmPassword + "@" + nodeIP + "/postgres?sslmode=disable"},
		"bucket":   {"AWS_ACCESS_KEY_ID": s3test.AccessKey, "AWS_SECRET_ACCESS_KEY": s3test.SecretKey},
		"tokens":   {"tokens": "shop " + helmToken},
		"tls":      {"tls.crt": string(cert), "tls.key": string(key)},
	} {
		c.Do("POST", r.path("secrets"), kubetest.Object{"metadata": kubetest.Object{"name": name}, "stringData": data}, nil)
	}
	return r
}

// helm runs a command while the pods are running.
func (r *helmRelease) helm(args ...string) {
	r.t.Helper()
	cmd := exec.Command("helm", append(args, "--namespace=fairlead", "--kubeconfig="+r.cluster.Kubeconfig)...)
	cmd.Env = []string{"HOME=" + r.dir}
	p := r.w.startCommand(cmd)
	r.until("helm "+args[0]+" returns", func() bool {
		select {
		case <-p.done:
			return true
		default:
			return false
		}
	})
	if p.err != nil {
		r.t.Fatalf("helm %v: %v\n%s", args, p.err, p.out)
	}
}

// deploy installs or upgrades the release, and waits until Helm considers it ready.
func (r *helmRelease) deploy(command string, flags ...string) {
	r.t.Helper()
	values := filepath.Join(r.dir, "values.yaml")
	r.check(os.WriteFile(values, []byte(helmValues), 0o600))
	r.helm(append([]string{command, "fairlead", chartDir, "--wait", "--values=" + values, chartImageAndDatabase}, flags...)...)
	r.awaitPods()
	r.w.gateway = r.serviceAddress("fairlead-gateway", 80)
}

func (r *helmRelease) awaitPods() {
	r.t.Helper()
	r.until("all pods are ready", func() bool {
		return len(r.pods) == helmPods && !slices.ContainsFunc(slices.Collect(maps.Values(r.pods)), func(p *kubeletPod) bool { return !p.ready })
	})
}

// cli retries a command in a control-plane pod until it succeeds and its output contains all of want.
func (r *helmRelease) cli(command string, want ...string) (out string) {
	r.t.Helper()
	var last string
	r.until(fmt.Sprintf("fairlead %s prints %q", command, want), func() bool {
		var err error
		if out, err = r.exec("fairlead-control-0", strings.Fields(command)...); err != nil && err.Error() != last {
			last = err.Error()
			r.t.Log(err)
		}
		return err == nil && !slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(out, text) })
	})
	return out
}

// awaitHealthy waits until the leader has no alerts and all members are connected. It returns the leader's pod.
func (r *helmRelease) awaitHealthy() (leader string) {
	r.t.Helper()
	var last string
	r.until("the leader has no alerts", func() bool {
		for _, leader = range []string{"fairlead-control-0", "fairlead-control-1"} {
			var info struct {
				Leading bool
				Alerts  []struct{ Reason string }
			}
			out, _ := r.exec(leader, "cluster", "info", "-o", "json")
			if json.Unmarshal([]byte(out), &info) == nil && info.Leading {
				if now := fmt.Sprint(info.Alerts); now != last {
					last = now
					r.t.Log("alerts:", now)
				}
				return len(info.Alerts) == 0
			}
		}
		return false
	})
	for command, members := range map[string]string{"gateways": "gateways", "cluster probers": "probers"} {
		r.until("both "+members+", and no others, are connected", func() bool {
			var lists map[string]json.RawMessage
			var list []struct{ Connected bool }
			out, _ := r.exec(leader, append(strings.Fields(command), "-o", "json")...)
			return json.Unmarshal([]byte(out), &lists) == nil && json.Unmarshal(lists[members], &list) == nil &&
				len(list) == 2 && list[0].Connected && list[1].Connected
		})
	}
	return leader
}

// awaitPayments waits until n pods of the service have responded through a proxy.
func (r *helmRelease) awaitPayments(proxy string, n int) {
	r.t.Helper()
	client, seen := *r.w, map[string]bool{}
	client.gateway = proxy
	r.until("the pods respond through "+proxy, func() bool {
		http.DefaultClient.CloseIdleConnections() // the Service picks a gateway for each connection
		if code, body, _, _ := client.tryGet("payments", "/"); code == http.StatusOK {
			seen[body] = true
		}
		return len(seen) == n
	})
}

// startEnvoy runs Envoy as a client of the agents' Service, and returns its address.
func (r *helmRelease) startEnvoy() string {
	const address = "127.0.0.1:10000"
	token, config := filepath.Join(r.dir, "token"), filepath.Join(r.dir, "envoy.yaml")
	r.check(os.WriteFile(token, []byte(helmToken), 0o600))
	r.w.must("bootstrap", "envoy", "--xds", r.serviceAddress("fairlead-agent", 7730), "--plaintext", "--token-file", token,
		"--listen", address, "--service", "payments", "--out", config)
	r.w.startCommand(exec.Command("envoy", "-c", config, "--disable-hot-restart", "--concurrency", "1", "--log-level", "warn"))
	return address
}

func (r *helmRelease) awaitDNS(pods map[string]*kubetest.Pod) {
	r.t.Helper()
	for _, agent := range slices.Collect(maps.Values(r.pods)) {
		if agent.Labels["app.kubernetes.io/component"] != "agent" {
			continue
		}
		resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, agent.address("dns"))
		}}
		r.until(agent.Name+" resolves the pods", func() bool {
			_, records, _ := resolver.LookupSRV(r.t.Context(), "", "", "payments.fairlead.internal.")
			addresses, _ := resolver.LookupHost(r.t.Context(), "payments.fairlead.internal.")
			return len(records) == len(pods) && slices.Contains(addresses, pods[agent.Labels[zoneLabel]].IP)
		})
	}
}

func TestHelm_RunsCluster(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	r := newHelmRelease(t)
	c := r.cluster
	r.deploy("install")
	keys := r.secret("fairlead-keys")
	if objects := c.Kubectl("get", "pods,configmaps", "-n", "fairlead", "-o", "json"); strings.Contains(objects, helmPassword) || strings.Contains(objects, "PRIVATE KEY") {
		t.Error("a pod or ConfigMap reveals the database password or the CA key")
	}
	r.awaitHealthy()
	r.cli("cluster probers", "zone-")

	t.Log("an annotated Service is resolved by the agents and served by the gateways")
	c.AddService("default", "payments", 8080)
	pods := map[string]*kubetest.Pod{}
	for _, zone := range r.zones {
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "v1 ", zone) })
		pods[zone] = c.AddPod(kubetest.PodSpec{Name: "payments-" + zone, App: "payments", Revision: "v1", Zone: zone, Handler: handler})
	}
	c.Kubectl("annotate", "service", "payments", "fairlead.dev/service=payments")
	r.cli("instances payments", pods["zone-a"].Address(), pods["zone-b"].Address())
	r.cli("expose payments")
	r.awaitDNS(pods)
	r.awaitPayments(r.w.gateway, 2)
	if tlstest.Serial(r.serviceAddress("fairlead-gateway", 443), "payments.localhost") == "" {
		t.Error("the gateways do not serve HTTPS")
	}
	envoy := r.startEnvoy()
	r.awaitPayments(envoy, 1) // the one in its agent's zone
	r.cli("clients list payments", "/shop")

	t.Log("an operator uses the API from outside")
	extract := exec.Command("tar", "-x", "-C", r.w.data)
	extract.Stdin = strings.NewReader(r.cli("identity export"))
	r.check(extract.Run())
	for _, replica := range []string{"fairlead-control-0", "fairlead-control-1"} {
		r.w.must("--api", r.pod(replica).address("api"), "instances", "payments")
	}

	t.Log("changed manifests are applied without a restart")
	before := r.started
	const renamed = "--set-json=manifests=[" + `{"apiVersion": "fairlead.dev/v1", "kind": "IdentityBinding", "metadata": {"name": "second"},` +
		`"spec": {"caller": "reports", "awsRole": "arn:aws:iam::123456789012:role/reports"}}]`
	r.deploy("upgrade", renamed)
	r.cli("identity bindings", "first", "second")
	if r.started != before {
		t.Errorf("%d pods were replaced", r.started-before)
	}

	t.Log("an upgrade replaces every pod, and no request fails")
	viaGateways, viaEnvoy := r.startRequests(r.w.gateway), r.startRequests(envoy)
	r.deploy("upgrade", "--set=image.tag=next")
	viaGateways.finish()
	viaEnvoy.finish()
	if r.started != before+helmPods {
		t.Errorf("%d pods were replaced, want %d", r.started-before, helmPods)
	}
	leader := r.awaitHealthy()
	r.awaitDNS(pods)
	r.cli("clients list payments", "/shop")

	t.Log("pods that vanish leave no members or alerts behind")
	for _, name := range []string{leader, "fairlead-gateway-1", "fairlead-prober-1"} {
		r.remove(r.pod(name))
		c.Do("DELETE", r.path("pods", name)+"?gracePeriodSeconds=0", nil, nil)
	}
	r.awaitPods()
	r.awaitHealthy()
	r.awaitPayments(r.w.gateway, 2)

	t.Log("the replacement of a retired gateway can join")
	lost := r.pod("fairlead-gateway-0")
	r.remove(lost)
	eventually(t, "the gateway is retired", func() bool {
		_, err := r.exec("fairlead-control-0", "gateways", "retire", lost.Name)
		return err == nil
	})
	c.Do("DELETE", r.path("pods", lost.Name)+"?gracePeriodSeconds=0", nil, nil)
	r.awaitPods()
	r.awaitHealthy()

	t.Log("the keys and the data survive reinstallation")
	r.helm("uninstall", "fairlead")
	r.until("all pods have stopped", func() bool { return len(r.pods) == 0 })
	if left := c.Kubectl("get", "all,clusterroles,clusterrolebindings,pdb", "-n", "fairlead", "-o", "name"); strings.Contains(left, "fairlead") {
		t.Errorf("objects remain after uninstalling:\n%s", left)
	}
	r.deploy("install", "--set=source.namespaces={default}")
	if !reflect.DeepEqual(r.secret("fairlead-keys"), keys) {
		t.Error("the keys have changed")
	}
	r.awaitHealthy()
	r.awaitPayments(r.w.gateway, 2)
}

// startRequests calls the service through a proxy. Unlike startLoad, it ignores revisions.
func (r *helmRelease) startRequests(proxy string) *load {
	ctx, cancel := context.WithCancel(r.t.Context())
	l, client := &load{t: r.t, stop: cancel}, *r.w
	client.gateway = proxy
	l.wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			if code, body, _, err := client.tryGet("payments", "/"); code != http.StatusOK {
				l.fail(fmt.Sprint(code, body, err))
			} else {
				l.succeeded.Add(1)
			}
		}
	})
	return l
}
