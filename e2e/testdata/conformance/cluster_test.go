package conformance

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
	"sigs.k8s.io/yaml"
)

const (
	fairlead = "../../../bin/fairlead"
	// parent is the service whose routes Envoy applies.
	parent = "parent"
)

// proxy is the program that receives the suite's requests.
type proxy string

const (
	gateway proxy = "gateway"
	envoy   proxy = "envoy"
)

// cluster is a `fairlead up` that stands for one Gateway.
type cluster struct {
	t        *testing.T
	proxy    proxy
	listener v1.Listener
	ip, dir  string
}

// The tests have a network of their own, so counters can allocate its addresses and ports.
var clusters, echoServers atomic.Int32

func newCluster(t *testing.T, p proxy, l v1.Listener, certificate *corev1.Secret) *cluster {
	n := clusters.Add(1)
	c := &cluster{t, p, l, fmt.Sprintf("127.1.%d.%d", n/256, n%256), t.TempDir()}
	args := []string{"up", "--api", c.at(7700), "--ops", c.at(7701), "--host-listen", c.at(7702), "--xds", c.at(7730)}
	cert, key := c.write("tls.crt", certificate.Data["tls.crt"]), c.write("tls.key", certificate.Data["tls.key"])
	switch {
	case p == envoy:
		args = append(args, "--gateway", c.at(7703))
	case l.Protocol == v1.HTTPSProtocolType:
		args = append(args, "--gateway", c.at(7703), "--https", c.at(l.Port), "--no-https-redirect", "--tls-cert", cert, "--tls-key", key)
	default:
		args = append(args, "--gateway", c.at(l.Port))
	}
	start(t, c.command(args...), "fairlead is up")
	return c
}

func (c *cluster) at(port int32) string { return net.JoinHostPort(c.ip, fmt.Sprint(port)) }

func (c *cluster) write(name string, data []byte) string {
	path := filepath.Join(c.dir, name)
	check(c.t, os.WriteFile(path, data, 0o600))
	return path
}

func (c *cluster) command(args ...string) *exec.Cmd {
	cmd := exec.Command(fairlead, args...)
	cmd.Env = []string{"HOME=" + c.dir, "FAIRLEAD_DATA=" + filepath.Join(c.dir, "data")}
	return cmd
}

func (c *cluster) apply(objects []object) error {
	var text []byte
	for _, o := range objects {
		document, err := yaml.Marshal(o)
		check(c.t, err)
		text = fmt.Appendf(text, "---\n%s", document)
	}
	if out, err := c.command("apply", "-f", c.write("manifests.yaml", text)).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// serve applies services and routes, and starts Envoy if it is the proxy. It returns an error if the routes are refused.
func (c *cluster) serve(services []object, attached []attachment) error {
	parentRef := object{"name": "fairlead", "sectionName": strings.ToLower(string(c.listener.Protocol))}
	if c.proxy == envoy {
		parentRef = object{"group": "", "kind": "Service", "name": parent}
		services = append(services, service(parent, "", object{"ports": []object{{"name": "main", "port": c.listener.Port}}}))
	}
	if len(services) > 0 {
		check(c.t, c.apply(services))
	}
	var routes []object
	for _, a := range attached {
		r := a.source.DeepCopy().Object
		spec := r["spec"].(object)
		spec["parentRefs"], spec["hostnames"] = []object{parentRef}, a.hosts
		routes = append(routes, r)
	}
	err := c.apply(routes)
	if err == nil && c.proxy == envoy {
		c.startEnvoy()
	}
	return err
}

// tlsListener serves the parent's route configuration, as docs/reference/xds.md describes.
const tlsListener = `
address: {socket_address: {address: %s, port_value: %d}}
filter_chains:
- transport_socket:
    name: envoy.transport_sockets.tls
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
      common_tls_context: {tls_certificates: [{certificate_chain: {filename: tls.crt}, private_key: {filename: tls.key}}]}
  filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: tls
      rds: {route_config_name: ` + parent + `, config_source: {ads: {}}}
      http_filters:
      - name: envoy.filters.http.router
        typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
`

// startEnvoy uses the listener that Fairlead configures, unless the Gateway needs TLS.
func (c *cluster) startEnvoy() {
	address := c.at(c.listener.Port)
	generate := c.command("discovery", "bootstrap", "envoy", "--xds", c.at(7730), "--listen", address, "--service", parent)
	generate.Stderr = c.t.Output()
	text, err := generate.Output()
	check(c.t, err)
	if c.listener.Protocol == v1.HTTPSProtocolType {
		var config, listener object
		check(c.t, yaml.Unmarshal(text, &config))
		check(c.t, yaml.Unmarshal(fmt.Appendf(nil, tlsListener, c.ip, c.listener.Port), &listener))
		unstructured.RemoveNestedField(config, "node", "metadata", "fairlead", "listeners")
		config["static_resources"].(object)["listeners"] = []object{listener}
		text, err = json.Marshal(config)
		check(c.t, err)
	}
	cmd := exec.Command("envoy", "-c", c.write("envoy.yaml", text), "--disable-hot-restart", "--concurrency", "1")
	cmd.Dir = c.dir
	start(c.t, cmd, "starting workers")
}

func service(name, namespace string, settings object) object {
	return object{
		"apiVersion": "fairlead.dev/v1", "kind": "Service",
		"metadata": object{"name": name, "namespace": namespace}, "fairlead": settings,
	}
}

// backends runs the suite's echo server in place of the pods of Kubernetes Services.
type backends struct {
	t        *testing.T
	services []*unstructured.Unstructured
	logs     map[string]string // the path of each back end's output, by service
}

// manifests starts the back ends of some routes, and returns a static service for each. It has only the port that
// the routes use, because gateways serve only a service's first port.
func (b *backends) manifests(attached []attachment) []object {
	ports := map[string]int32{}
	for _, a := range attached {
		for _, rule := range a.Spec.Rules {
			for _, ref := range rule.BackendRefs {
				ports[string(ref.Name)] = *ref.Port
			}
			for _, f := range rule.Filters {
				if m := f.RequestMirror; m != nil {
					ports[string(m.BackendRef.Name)] = *m.BackendRef.Port
				}
			}
		}
	}
	out := map[string]object{}
	for _, source := range b.services {
		s := convert[corev1.Service](b.t, source)
		for _, p := range s.Spec.Ports {
			if p.Port == ports[s.Name] {
				address, protocol := b.start(s, p)
				out[s.Name] = service(s.Name, s.Namespace, object{
					"endpoints": []object{{"address": address}}, "exposure": object{},
					"ports": []object{{"name": "main", "port": p.Port, "protocol": protocol}},
				})
			}
		}
	}
	return slices.Collect(maps.Values(out))
}

func (b *backends) start(s *corev1.Service, p corev1.ServicePort) (address, protocol string) {
	n := echoServers.Add(1)
	http, h2c := fmt.Sprint(10000+n), fmt.Sprint(15000+n)
	cmd := exec.Command(os.Getenv(echoEnv))
	cmd.Env = []string{"POD_NAME=" + s.Name + "-0-0", "NAMESPACE=" + s.Namespace, "HTTP_PORT=" + http, "H2C_PORT=" + h2c}
	port, protocol := http, "http"
	if strings.HasPrefix(s.Name, "grpc-") {
		cmd.Env, protocol = append(cmd.Env, "GRPC_ECHO_SERVER=1"), "grpc"
	} else if p.AppProtocol != nil && *p.AppProtocol == "kubernetes.io/h2c" {
		port, protocol = h2c, "http2"
	}
	b.logs[s.Name] = start(b.t, cmd, "listening")
	return "127.0.0.1:" + port, protocol
}

// pods returns one for each back end, in whose log the suite looks for mirrored requests.
func (b *backends) pods() (pods []client.Object) {
	for name := range b.logs {
		pods = append(pods, &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: suite.InfrastructureNamespace, Name: name, Labels: map[string]string{"app": name}},
			Status:     corev1.PodStatus{Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}},
		})
	}
	return pods
}

// serveLogs returns a client that can read only the logs of the pods.
func (b *backends) serveLogs() clientset.Interface {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /api/v1/namespaces/{namespace}/pods/{name}/log", func(w http.ResponseWriter, r *http.Request) {
		http.ServeFile(w, r, b.logs[r.PathValue("name")])
	})
	server := httptest.NewServer(mux)
	b.t.Cleanup(server.Close)
	return clientset.NewForConfigOrDie(&rest.Config{Host: server.URL})
}

// start runs a program until the test ends, and waits until it has printed ready. It returns the path of its output.
func start(t *testing.T, cmd *exec.Cmd, ready string) string {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(t, err)
	defer log.Close()
	output := func() []byte { text, _ := os.ReadFile(log.Name()); return text }
	cmd.Stdout, cmd.Stderr = log, log
	check(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		if cmd.Wait(); t.Failed() {
			text := output()
			t.Logf("the output of %s ends with:\n%s", cmd, text[max(0, len(text)-4000):])
		}
	})
	for deadline := time.Now().Add(2 * time.Minute); !bytes.Contains(output(), []byte(ready)); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s has not printed %q", cmd, ready)
		}
	}
	return log.Name()
}
