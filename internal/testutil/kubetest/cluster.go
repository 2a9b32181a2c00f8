// Package kubetest runs a real etcd, kube-apiserver and kube-controller-manager. Use it only inside
// package netns. [StartNode] adds a real node that runs pods. With [Start], the test plays scheduler and
// kubelet through [Pod], which suits many pods, several zones and exact sequences of events:
//
//	c := kubetest.Start(t)
//	c.AddService("default", "payments", 8080)
//	pod := c.AddPod(kubetest.PodSpec{Name: "payments-1", App: "payments"})
//	c.Kubectl("annotate", "service", "payments", "fairlead.dev/service=payments")
//	pod.SetReady(false)
//
// Methods fail the test that started the cluster. In subtests, use [Cluster.With].
package kubetest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// TB is the part of testing.TB that the package needs.
type TB = imagetest.TB

// Object is a Kubernetes object, or a part of one, that is sent as JSON.
type Object = map[string]any

// AdminToken is the bearer token of every cluster's administrator.
const AdminToken = "admin-token"

const startTimeout = 3 * time.Minute

// Cluster is a running Kubernetes control plane.
type Cluster struct {
	*controlPlane
	t TB
}

type controlPlane struct {
	URL        string // of the API server; also the issuer of service-account tokens
	CAFile     string
	Kubeconfig string // the path of the administrator's kubeconfig, which has embedded credentials

	dir         string
	apiFlags    []string
	port        int // the API server's; etcd has the next two
	client      *http.Client
	apiServer   *process
	controllers *process
	nodes       sync.Map // the names of the Nodes that exist
}

var clusterCount atomic.Int32

// Start starts a cluster, which is stopped when the test ends.
func Start(t TB) *Cluster {
	t.Helper()
	return StartMany(t, 1)[0]
}

// StartMany starts n clusters in parallel. Their pods have distinct addresses.
func StartMany(t TB, n int) []*Cluster {
	t.Helper()
	if !netns.Inside() {
		t.Fatalf("kubetest needs a network namespace: call netns.Enter first")
	}
	clusters := make([]*Cluster, n)
	for i := range clusters {
		clusters[i] = launch(t, "127.0.0.1", "--endpoint-reconciler-type=none")
	}
	for _, c := range clusters {
		c.await(c.apiServer, "/readyz")
		c.Kubeconfig = c.KubeconfigForToken(AdminToken)
		c.startControllers()
	}
	for _, c := range clusters {
		c.await(c.controllers, "/api/v1/namespaces/default/serviceaccounts/default")
	}
	return clusters
}

// launch starts etcd, and an API server at the address ip.
func launch(t TB, ip string, apiFlags ...string) *Cluster {
	c := &Cluster{t: t, controlPlane: &controlPlane{dir: t.TempDir(), port: 6440 + 3*int(clusterCount.Add(1))}}
	c.URL = "https://" + ip + ":" + strconv.Itoa(c.port)
	c.apiFlags = append(apiFlags, "--bind-address="+ip, "--advertise-address="+ip)
	c.CAFile = filepath.Join(c.dir, "certs", "apiserver.crt")
	c.client = &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 64,
	}}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	c.check(err)
	der, err := x509.MarshalECPrivateKey(key)
	c.check(err)
	c.writeFile("sa.key", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}))
	c.writeFile("tokens.csv", []byte(AdminToken+",admin,1,system:masters\n"))

	clientURL := loopbackURL("http", c.port+1)
	etcd := c.start("etcd", "--data-dir=etcd", "--listen-client-urls="+clientURL,
		"--advertise-client-urls="+clientURL, "--listen-peer-urls="+loopbackURL("http", c.port+2))
	t.Cleanup(func() {
		c.controllers.kill()
		c.apiServer.kill()
		etcd.kill()
	})
	c.launchAPIServer()
	return c
}

func loopbackURL(scheme string, port int) string {
	return scheme + "://127.0.0.1:" + strconv.Itoa(port)
}

func (c *Cluster) launchAPIServer() {
	c.apiServer = c.start("kube-apiserver", append(c.apiFlags, "--etcd-servers="+loopbackURL("http", c.port+1),
		"--cert-dir=certs", "--secure-port="+strconv.Itoa(c.port), "--service-cluster-ip-range=172.30.0.0/16",
		"--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
		"--service-account-key-file=sa.key", "--service-account-signing-key-file=sa.key",
		"--service-account-issuer="+c.URL, "--service-account-jwks-uri="+c.URL+"/openid/v1/jwks")...)
}

func (c *Cluster) startControllers() {
	c.controllers = c.start("kube-controller-manager", "--kubeconfig="+c.Kubeconfig, "--leader-elect=false",
		"--secure-port=0", "--kube-api-qps=500", "--kube-api-burst=500",
		"--root-ca-file="+c.CAFile, "--flex-volume-plugin-dir=plugins",
		"--controllers=endpointslice,deployment,replicaset,statefulset,daemonset,serviceaccount,garbagecollector,"+
			"namespace,disruption,root-ca-cert-publisher,persistentvolume-binder,pvc-protection")
}

// With returns the same cluster with methods that fail t. Pods added through it stop serving when t ends.
func (c *Cluster) With(t TB) *Cluster { return &Cluster{c.controlPlane, t} }

// StopAPIServer kills the API server. Pods keep serving.
func (c *Cluster) StopAPIServer() { c.apiServer.kill() }

// StartAPIServer starts a stopped API server, and waits until it is ready. It also restarts the
// controllers, whose backoff would otherwise delay EndpointSlices by up to a minute.
func (c *Cluster) StartAPIServer() {
	c.t.Helper()
	c.controllers.kill()
	c.launchAPIServer()
	// It exits if its caches take too long to catch up with etcd, and relies on being started again.
	if c.poll(c.apiServer, "/readyz") != nil {
		c.StopAPIServer()
		c.launchAPIServer()
		c.await(c.apiServer, "/readyz")
	}
	c.startControllers()
}

// RestartAPIServer kills the API server and starts it again.
func (c *Cluster) RestartAPIServer() {
	c.t.Helper()
	c.StopAPIServer()
	c.StartAPIServer()
}

// FreezeAPIServer suspends the API server, whose connections stay open, until resume is called.
func (c *Cluster) FreezeAPIServer() (resume func()) {
	p := c.apiServer.cmd.Process
	c.check(p.Signal(syscall.SIGSTOP))
	return func() { c.check(p.Signal(syscall.SIGCONT)) }
}

// StopControllers stops kube-controller-manager, so that the test can write EndpointSlices itself.
func (c *Cluster) StopControllers() { c.controllers.kill() }

// Kubectl runs kubectl as the administrator and returns its standard output.
func (c *Cluster) Kubectl(args ...string) string {
	c.t.Helper()
	return c.kubectl("", args...)
}

// Apply runs kubectl apply on a YAML or JSON manifest.
func (c *Cluster) Apply(manifest string) {
	c.t.Helper()
	c.kubectl(manifest, "apply", "--validate=false", "-f", "-")
}

// KubectlCommand returns a kubectl command of the administrator, for callers that expect errors or a stream.
func (c *Cluster) KubectlCommand(args ...string) *exec.Cmd {
	cmd := exec.Command("kubectl", append([]string{"--kubeconfig=" + c.Kubeconfig, "--cache-dir=" + filepath.Join(c.dir, "cache")}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (c *Cluster) kubectl(stdin string, args ...string) string {
	c.t.Helper()
	var stderr bytes.Buffer
	cmd := c.KubectlCommand(args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("kubectl %s: %v\n%s", strings.Join(args, " "), err, &stderr)
	}
	return string(out)
}

// Do sends an API request as the administrator, which is much faster than kubectl. It encodes in and
// decodes into out as JSON, unless they are nil. PATCH sends a JSON merge patch.
func (c *Cluster) Do(method, path string, in, out any) {
	c.t.Helper()
	c.check(c.Try(method, path, in, out))
}

// Try is like Do, but returns the error. It is safe for concurrent use.
func (c *Cluster) Try(method, path string, in, out any) (err error) {
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return err
		}
	}
	req, err := http.NewRequest(method, c.URL+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+AdminToken)
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := c.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return err
	case resp.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, body)
	case out != nil:
		return json.Unmarshal(body, out)
	}
	return nil
}

// AddNamespace creates a namespace, and waits until pods can be created in it.
func (c *Cluster) AddNamespace(name string) {
	c.t.Helper()
	if c.Try("GET", "/api/v1/namespaces/"+name, nil, nil) != nil {
		c.Do("POST", "/api/v1/namespaces", Object{"metadata": Object{"name": name}}, nil)
	}
	c.await(c.controllers, "/api/v1/namespaces/"+name+"/serviceaccounts/default")
}

// AddServiceAccount creates a service account without permissions.
func (c *Cluster) AddServiceAccount(namespace, name string) {
	c.t.Helper()
	c.Do("POST", "/api/v1/namespaces/"+namespace+"/serviceaccounts", Object{"metadata": Object{"name": name}}, nil)
}

// Token returns a service account's token. Without audiences, it is valid for the API server.
func (c *Cluster) Token(namespace, account string, audiences ...string) string {
	c.t.Helper()
	return c.requestToken(namespace, account, Object{"audiences": audiences})
}

func (c *Cluster) requestToken(namespace, account string, spec Object) string {
	c.t.Helper()
	var out struct{ Status struct{ Token string } }
	c.Do("POST", "/api/v1/namespaces/"+namespace+"/serviceaccounts/"+account+"/token", Object{"spec": spec}, &out)
	return out.Status.Token
}

// KubeconfigFor returns the path of a kubeconfig that embeds a service account's token.
func (c *Cluster) KubeconfigFor(namespace, account string) string {
	c.t.Helper()
	return c.KubeconfigForToken(c.Token(namespace, account))
}

// KubeconfigForToken returns the path of a kubeconfig that embeds token.
func (c *Cluster) KubeconfigForToken(token string) string { return c.kubeconfig("token", token) }

// KubeconfigForTokenFile returns the path of a kubeconfig that reads its token from a file.
func (c *Cluster) KubeconfigForTokenFile(path string) string { return c.kubeconfig("tokenFile", path) }

func (c *Cluster) kubeconfig(field, value string) string {
	ca, err := os.ReadFile(c.CAFile)
	c.check(err)
	return c.writeFile("kubeconfig-"+rand.Text(), fmt.Appendf(nil, `apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: %q, certificate-authority-data: %q}}]
users: [{name: test, user: {%s: %q}}]
`, c.URL, base64.StdEncoding.EncodeToString(ca), field, value))
}

func (c *Cluster) writeFile(name string, data []byte) (path string) {
	path = filepath.Join(c.dir, name)
	c.check(os.WriteFile(path, data, 0o600))
	return path
}

func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("kubetest: %v", err)
	}
}

// await waits until a GET of path succeeds, which depends on p.
func (c *Cluster) await(p *process, path string) {
	c.t.Helper()
	if err := c.poll(p, path); err != nil {
		c.t.Fatalf("%s is not ready: %v\n%s", p.cmd.Args[0], err, tail(p.log))
	}
}

// poll is like await, but returns the last error if p exits or takes too long.
func (c *Cluster) poll(p *process, path string) error {
	deadline := time.After(startTimeout)
	for {
		err := c.Try("GET", path, nil, nil)
		if err == nil {
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
			continue
		case <-p.exited:
		case <-deadline:
		}
		return err
	}
}

func tail(logFile string) []byte {
	log, _ := os.ReadFile(logFile)
	return log[max(0, len(log)-4000):]
}

type process struct {
	cmd    *exec.Cmd
	log    string
	exited chan struct{}
}

func (c *Cluster) start(program string, args ...string) *process {
	cmd := exec.Command(program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return c.startCommand(program, cmd)
}

func (c *Cluster) startCommand(name string, cmd *exec.Cmd) *process {
	p := &process{cmd: cmd, log: filepath.Join(c.dir, name+".log"), exited: make(chan struct{})}
	log, err := os.Create(p.log)
	c.check(err)
	defer log.Close()
	p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr = c.dir, log, log
	c.check(p.cmd.Start())
	go func() {
		_ = p.cmd.Wait() // await reports an early exit
		close(p.exited)
	}()
	return p
}

func (p *process) kill() {
	if p != nil {
		_ = p.cmd.Process.Kill() // it may have exited
		<-p.exited
	}
}
