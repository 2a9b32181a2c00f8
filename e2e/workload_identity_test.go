//go:build cloud

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/attest"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest/ecstest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// attestCluster is a leader and a standby. Workloads connect to the standby first.
type attestCluster struct {
	*fixture
	leader, standby *process
	servers         []string
}

func newAttestCluster(t *testing.T) *attestCluster {
	c := &attestCluster{fixture: newFixture(t)}
	c.servers = []string{porttest.Free(t), c.api}
	shared := t.TempDir()
	args := []string{
		"control", "--store", postgrestest.Start(t).URL, "--ca-dir", filepath.Join(shared, "ca"),
		"--bucket", filepath.Join(shared, "bucket"), "--secret-key-file", filepath.Join(shared, "secret.key"), "--relay-host", "127.0.0.2",
	}
	c.leader = c.start(slices.Concat(args, []string{"--api", c.api, "--ops", c.ops})...)
	c.leader.waitFor("this replica is now the leader")
	c.standby = c.start(slices.Concat(args, []string{"--api", c.servers[0], "--ops", porttest.Free(t), "--data", filepath.Join(c.data, "b")})...)
	c.standby.waitFor("this replica is a standby")
	return c
}

func (c *attestCluster) file(name, content string) string {
	path := filepath.Join(c.data, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		c.t.Fatal(err)
	}
	return path
}

func (c *attestCluster) config(method, tokenFile string) attest.Config {
	return attest.Config{Method: method, TokenFile: tokenFile, CABundle: filepath.Join(c.data, identity.OperatorCA), Servers: c.servers}
}

// podConfig writes a token for the pod, as its kubelet would.
func (c *attestCluster) podConfig(pod *kubetest.Pod) attest.Config {
	return c.config("kubernetes:prod", c.file(pod.Name+".token", pod.Token(attest.Audience)))
}

func withAttest(cfg attest.Config, args ...string) []string {
	return append(args, "--attest", cfg.Method, "--attest-token-file", cfg.TokenFile, "--ca-bundle", cfg.CABundle, "--control", strings.Join(cfg.Servers, ","))
}

// wantRefused waits, because the API server caches its answers and rejections are rate-limited.
func (c *attestCluster) wantRefused(what string, cfg attest.Config, reason string) {
	c.t.Helper()
	eventually(c.t, what+" is refused with "+reason, func() bool {
		_, err := cfg.Obtain(c.t.Context())
		if err != nil {
			c.t.Logf("%s: %v", what, err)
		}
		return errcode.HasReason(err, reason)
	})
}

// awaitRules waits until the instances of payments, by pod name or task ID, are "normal",
// "terminating", or subject to the given rule about self-reports.
func (c *attestCluster) awaitRules(want map[string]string) {
	c.t.Helper()
	eventually(c.t, fmt.Sprint("the instances are ", want), func() bool {
		var list struct {
			Instances []struct {
				Name, Rule  string
				Terminating bool
			}
		}
		if json.Unmarshal([]byte(c.run("instances", "payments", "-o", "json").stdout), &list) != nil {
			return false
		}
		matched := 0
		for _, i := range list.Instances {
			state := "normal"
			if i.Terminating {
				state = "terminating"
			} else if strings.HasPrefix(i.Rule, "self-") || strings.HasPrefix(i.Rule, "dependency-") {
				state = i.Rule
			}
			if want[path.Base(i.Name)] == state {
				matched++
			}
		}
		return matched == len(want)
	})
}

func putSelfReport(t *testing.T, address, body string) int {
	req, _ := http.NewRequest(http.MethodPut, "http://"+address+"/v1/self", strings.NewReader(body))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

const tokenReviewRBAC = `
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: fairlead}
rules:
- {apiGroups: ["", discovery.k8s.io], resources: [services, pods, nodes, endpointslices], verbs: [list, watch]}
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [%s]}
`

func TestWorkloadIdentity_Kubernetes(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	k, c := kubetest.Start(t), newAttestCluster(t)
	for _, account := range []string{"control-1", "control-2", "payments", "member", "relay"} {
		k.AddServiceAccount("default", account)
	}
	k.Apply(fmt.Sprintf(tokenReviewRBAC, "get"))
	k.Kubectl("create", "clusterrolebinding", "fairlead", "--clusterrole=fairlead", "--serviceaccount=default:control-1", "--serviceaccount=default:control-2")
	k.AddService("default", "payments", 8080)
	k.Kubectl("annotate", "service", "payments", "fairlead.dev/service=payments")
	var pods []*kubetest.Pod
	for _, name := range []string{"a", "b", "c"} {
		pods = append(pods, k.AddPod(kubetest.PodSpec{Name: name, App: "payments", ServiceAccount: "payments"}))
	}
	controlToken := c.file("control.token", k.Token("default", "control-1"))
	c.must("set", "source/prod", "kubernetes.kubeconfigPath="+k.KubeconfigForTokenFile(controlToken))
	a := c.podConfig(pods[0])

	t.Log("refusals")
	c.wantRefused("an unbound account", a, enrollment.ReasonNotBound)
	bindPayments := []string{"set", "binding/payments", "kubernetes={source: prod, namespace: default, serviceAccount: payments}", "service=payments"}
	c.must(bindPayments...)
	c.wantRefused("a missing permission", a, string(remote.PermissionDenied))
	if out := c.must("get", "bindings").stdout; !strings.Contains(out, "tokenreviews") {
		t.Errorf("the bindings do not show the missing permission:\n%s", out)
	}
	k.Apply(fmt.Sprintf(tokenReviewRBAC, "create"))
	c.wantRefused("a wrong audience", c.config(a.Method, c.file("wrong", pods[0].Token("vault"))), enrollment.ReasonProofRejected)
	c.wantRefused("the API server's audience", c.config(a.Method, c.file("wrong", pods[0].Token())), enrollment.ReasonProofRejected)

	t.Log("a sidecar reports about its own pod only")
	dir, self := filepath.Join(c.data, "identity"), porttest.Free(t)
	sidecar := c.start(withAttest(a, "identity", "attest", dir, "--watch", "--self-listen", self)...)
	sidecar.waitFor("certificate issued")
	c.awaitRules(map[string]string{"a": "normal", "b": "normal", "c": "normal"})
	c.must("set", "payments", "health=@"+c.file("contract.yaml", "dependencies:\n- name: database\n"))
	if code := putSelfReport(t, self, `{"instance": "b", "ready": false}`); code != http.StatusForbidden {
		t.Errorf("a report about a sibling returned %d", code)
	}
	putSelfReport(t, self, `{"dependencies": {"database": {"degraded": 0.6}}}`)
	c.awaitRules(map[string]string{"a": "dependency-degraded", "b": "normal", "c": "normal"})
	creds, err := credential.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, server := range c.servers {
		for _, h2 := range []bool{false, true} { // two different servers handle these
			client := &http.Client{Transport: &http.Transport{TLSClientConfig: creds.TLS("control"), ForceAttemptHTTP2: h2}}
			req := &pb.ReportSelfRequest{Report: &pb.SelfReport{Unready: true}}
			ctx, call := connect.NewClientContext(t.Context())
			call.RequestHeader().Set("Fairlead-Principal", creds.ID())
			call.RequestHeader()["Fairlead-Attestation"] = identity.Attestation{Binding: "x", Source: "prod", Workload: pods[1].UID}.Fields()
			if _, err := fairleadv1connect.NewWorkloadServiceClient(client, "https://"+server, connect.WithGRPC()).ReportSelf(ctx, req); err != nil {
				t.Errorf("report to %s, HTTP/2 %v: %v", server, h2, err)
			}
			_, err := fairleadv1connect.NewIdentityServiceClient(client, "https://"+server, connect.WithGRPC()).Renew(t.Context(), &pb.RenewRequest{})
			if connect.CodeOf(err) != connect.CodePermissionDenied {
				t.Errorf("Renew = %v, want it denied", err)
			}
		}
	}
	putSelfReport(t, self, `{"ready": false}`)
	c.awaitRules(map[string]string{"a": "self-reported-unready", "b": "normal", "c": "normal"})

	t.Log("members wait for their binding, and keep to their own names")
	member := k.AddPod(kubetest.PodSpec{Name: "member-1", ServiceAccount: "member", NoServer: true})
	m := c.podConfig(member)
	bindMember := func(role string) {
		c.must("set", "binding/members", "kubernetes={source: prod, namespace: default, serviceAccount: member}", "role="+role)
	}
	awaitReady := func(ops string, want bool) {
		eventually(t, fmt.Sprint("the member's readiness is ", want), func() bool {
			resp, err := http.Get("http://" + ops + "/readyz")
			return err == nil && resp.Body.Close() == nil && (resp.StatusCode == http.StatusOK) == want
		})
	}
	for _, role := range [][]string{
		{"gateway", "--listen", porttest.Free(t), "--host-listen", porttest.Free(t)}, {"agent"}, {"prober"},
	} {
		ops := porttest.Free(t)
		p := c.start(withAttest(m, append(role, "--ops", ops)...)...)
		p.waitFor("cannot join the cluster; retrying")
		bindMember(role[0])
		p.waitFor("joined the cluster")
		awaitReady(ops, true)
		if role[0] != "gateway" { // a gateway stays ready, because it serves from its cache
			c.must("delete", "binding/members")
			awaitReady(ops, false)
			bindMember(role[0])
			awaitReady(ops, true)
		}
		p.signal(syscall.SIGTERM)
		if err := p.wait(); err != nil {
			t.Errorf("%s: %v", role[0], err)
		}
	}
	impostor := c.start(withAttest(m, "prober", "--name", "member-2", "--ops", porttest.Free(t))...)
	impostor.waitFor("cannot join as")
	impostor.kill()

	t.Log("Envoy connects to a relay with the pod's identity")
	xds, admin := porttest.Free(t), porttest.Free(t)
	c.must("set", "binding/relays", "kubernetes={source: prod, namespace: default, serviceAccount: relay}", "role=relay")
	relay := c.podConfig(k.AddPod(kubetest.PodSpec{Name: "relay-1", ServiceAccount: "relay", NoServer: true}))
	c.start(withAttest(relay, "relay", "--listen", porttest.Free(t), "--advertise", "127.0.0.2:7710", "--xds", xds, "--ops", porttest.Free(t))...).
		waitFor("added the advertised host to the certificate")
	config := c.must("discovery", "bootstrap", "envoy", "--xds", xds, "--identity", dir, "--service", "payments", "--listen", porttest.Free(t), "--admin", admin).stdout
	c.startCommand(exec.Command("envoy", "-c", c.file("envoy.yaml", config), "--concurrency", "1", "--disable-hot-restart"))
	awaitEnvoy := func(state string) {
		eventually(t, "Envoy's connected_state is "+state, func() bool {
			resp, err := http.Get("http://" + admin + "/stats?filter=control_plane.connected_state")
			if err != nil {
				return false
			}
			defer resp.Body.Close()
			body, _ := io.ReadAll(resp.Body)
			return strings.Contains(string(body), ": "+state)
		})
	}
	awaitEnvoy("1")

	t.Log("the tokens of the control plane and the workload are rotated")
	c.file("control.token", k.Token("default", "control-2"))
	k.Kubectl("delete", "serviceaccount", "control-1")
	old := c.config(a.Method, c.file("old.token", pods[0].Token(attest.Audience)))
	k.Kubectl("delete", "serviceaccount", "payments")
	k.AddServiceAccount("default", "payments")
	c.wantRefused("an outdated token", old, enrollment.ReasonProofRejected)
	c.podConfig(pods[0])
	c.must("delete", "binding/payments")
	sidecar.waitFor("has no binding")
	awaitEnvoy("0")
	c.must(bindPayments...)
	awaitEnvoy("1")
	putSelfReport(t, self, `{"dependencies": {"database": {"degraded": 0.6}}}`)
	c.awaitRules(map[string]string{"a": "dependency-degraded", "b": "normal", "c": "normal"})

	t.Log("the preStop hook")
	b := c.podConfig(pods[1])
	if r := c.must(withAttest(b, "discovery", "prestop", "--timeout", "3m")...); r.stderr != "" {
		t.Error(r.stderr)
	}
	c.awaitRules(map[string]string{"a": "dependency-degraded", "b": "terminating", "c": "normal"})
	pods[1].FinishDeletion()
	c.wantRefused("a deleted pod", b, enrollment.ReasonProofRejected)
	k.StopAPIServer()
	if r := c.must(withAttest(a, "discovery", "prestop", "--identity", dir, "--timeout", "3m")...); r.stderr != "" {
		t.Error(r.stderr)
	}
	c.awaitRules(map[string]string{"a": "terminating", "c": "normal"})
	c.leader.kill()
	c.standby.kill()
	if r := c.must(withAttest(a, "discovery", "prestop", "--timeout", "1s")...); !strings.Contains(r.stderr, "not confirmed") {
		t.Errorf("prestop during an outage printed %q", r.all())
	}
}

func TestWorkloadIdentity_AWS(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	m := awstest.Start(t)
	m.Setenv(t)
	c := newAttestCluster(t)
	tasks := ecstest.NewCluster(t, m, "prod").RunTasks(t, "payments", 8080, 2)
	c.must("set", "source/prod", "ecs.cluster=prod")
	const anyone = `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "*"}}]}`
	const all = `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}`
	roles := map[string]string{}
	for _, name := range []string{"payments", "prober"} {
		roles[name] = m.Query(t, "iam:CreateRole", "RoleName", name, "Path", "/shop/", "AssumeRolePolicyDocument", anyone).Get("Arn")
		m.Query(t, "iam:PutRolePolicy", "RoleName", name, "PolicyName", "all", "PolicyDocument", all) // moto requires it
	}
	assume := func(role, session string) {
		creds := m.Query(t, "sts:AssumeRole", "RoleArn", roles[role], "RoleSessionName", session)
		t.Setenv("AWS_ACCESS_KEY_ID", creds.Get("AccessKeyId"))
		t.Setenv("AWS_SECRET_ACCESS_KEY", creds.Get("SecretAccessKey"))
		t.Setenv("AWS_SESSION_TOKEN", creds.Get("SessionToken"))
	}
	cfg := c.config("aws", "")
	c.wantRefused("a cluster without IAM bindings", cfg, enrollment.ReasonNotBound)
	c.must("set", "binding/probers", "awsRole="+roles["prober"], "role=prober")
	c.wantRefused("an IAM user", cfg, enrollment.ReasonProofRejected)
	assume("payments", tasks[0].ID)
	c.wantRefused("an unbound role", cfg, enrollment.ReasonNotBound)
	c.must("set", "binding/payments", "awsRole="+roles["payments"], "service=payments")
	c.awaitRules(map[string]string{tasks[0].ID: "normal", tasks[1].ID: "normal"})
	c.must(withAttest(cfg, "discovery", "prestop", "--timeout", "3m")...)
	c.awaitRules(map[string]string{tasks[0].ID: "terminating", tasks[1].ID: "normal"})

	m.EnforceIAM(t)
	assume("prober", "i-0abc")
	c.start(withAttest(cfg, "prober", "--ops", porttest.Free(t))...).waitFor("prober is up: i-0abc")
	assume("payments", tasks[1].ID)
	c.must(withAttest(cfg, "identity", "attest", filepath.Join(c.data, "identity"))...)
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	c.wantRefused("a wrong signature", cfg, enrollment.ReasonProofRejected)
}
