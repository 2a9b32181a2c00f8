package kubetest

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// Properties of the node that [StartNode] starts.
const (
	NodeName = "node-1"
	NodeZone = "zone-a"
	// NodeIP is an address of the test's network namespace that pods can reach.
	NodeIP = "100.64.0.1"
	// PodCIDR has the addresses of its pods. Package netns makes all of 10.0.0.0/8 local.
	PodCIDR = "100.64.1.0/24"
	// RegistryAddress is where pods, and not only the node, reach the node's registry, by plain HTTP.
	RegistryAddress = NodeIP + ":5000"
	// BusyboxImage is on every node. It has the programs of [imagetest.Busybox].
	BusyboxImage = "busybox:1.37"
)

const (
	cniDir    = "/usr/lib/cni"
	dnsServer = "cluster-dns" // CoreDNS with its kubernetes plugin
)

//go:embed node.sh
var nodeScript []byte

// Node is a cluster with one real node, which has a kubelet, containerd, a network plugin, kube-proxy and
// cluster DNS. The test shares the node's network, so it can reach pod addresses and cluster IPs.
type Node struct {
	*Cluster
	// Registry stands in for Docker Hub and registry.k8s.io: an image that is pushed as "shop/web:1" runs under that name.
	Registry *imagetest.Registry

	scheduler *process
}

// StartNode starts a cluster with a real node, and waits until it can run pods. A network namespace can
// have only one. Its processes, mounts and cgroups are removed when the test ends or is killed. If the
// test fails, it logs the state of the pods.
func StartNode(t TB) *Node {
	t.Helper()
	if !netns.Inside() {
		t.Fatalf("kubetest needs a network namespace: call netns.Enter first")
	}
	for _, program := range []string{
		"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kubectl",
		"containerd", "runc", cniDir + "/ptp", "nft", "unshare", dnsServer, "docker-registry", "busybox",
	} {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatalf("cannot start a Kubernetes node (run scripts/deps.sh all): %v", err)
		}
	}
	configureNetwork(t)
	// The feature gate copies a node's zone to its pods, as Kubernetes 1.35 does by default.
	n := &Node{Cluster: launch(t, NodeIP, "--endpoint-reconciler-type=lease", "--kubelet-preferred-address-types=InternalIP",
		"--feature-gates=PodTopologyLabelsAdmission=true", "--enable-admission-plugins=OwnerReferencesPermissionEnforcement")}
	n.Registry = imagetest.StartRegistry(t)
	n.forward(RegistryAddress, "tcp", n.Registry.Address)
	for name, command := range map[string][]string{BusyboxImage: {"/bin/sh"}, "pause:1": {"/bin/sleep", "inf"}} {
		n.Registry.Push(t, "library/"+name, imagetest.Image(t, imagetest.Config{Cmd: command}, imagetest.Busybox(t)))
	}

	n.await(n.apiServer, "/readyz")
	n.Kubeconfig = n.KubeconfigForToken(AdminToken)
	n.startControllers()
	n.startScheduler()
	t.Cleanup(func() { n.scheduler.kill() })
	corefile := fmt.Sprintf(". {\nbind %s\ncache 30\nkubernetes cluster.local {\nkubeconfig %s test\n}\n}\n", NodeIP, n.Kubeconfig)
	t.Cleanup(n.start(dnsServer, "-conf", n.writeFile("Corefile", []byte(corefile))).kill)
	n.writeNodeConfig()
	sandbox := n.startSandbox()
	t.Cleanup(func() {
		if t, ok := t.(testing.TB); ok && t.Failed() {
			t.Log(n.describe())
		}
	})

	n.await(sandbox, "/api/v1/nodes/"+NodeName+"/proxy/healthz")
	// The node lifecycle controller would remove this taint, but it would also evict simulated pods.
	n.Kubectl("wait", "--for=condition=Ready", "--timeout="+startTimeout.String(), "node/"+NodeName)
	n.Do("PATCH", "/api/v1/nodes/"+NodeName, Object{"spec": Object{"taints": nil}}, nil)
	n.await(n.controllers, "/api/v1/namespaces/default/serviceaccounts/default")
	return n
}

func (n *Node) startScheduler() {
	n.scheduler = n.start("kube-scheduler", "--kubeconfig="+n.Kubeconfig, "--leader-elect=false", "--secure-port=0")
}

// RestartDaemons restarts the scheduler and the kubelet. Pods keep running. After a few restarts of the API server,
// the backoff of these two would delay new pods by up to a minute.
func (n *Node) RestartDaemons() {
	n.scheduler.kill()
	n.startScheduler()
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range files {
		if args, _ := os.ReadFile(file); strings.HasPrefix(string(args), "kubelet\x00") && strings.Contains(string(args), filepath.Base(n.Kubeconfig)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			_ = syscall.Kill(pid, syscall.SIGKILL) // node.sh starts another
		}
	}
}

// configureNetwork gives the test's namespace the node's address, and a route for cluster IPs.
func configureNetwork(t TB) {
	t.Helper()
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader("link add eth0 up type bridge\naddress add " + NodeIP + "/24 dev eth0\nroute add default dev eth0\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("cannot configure the node's network: %v\n%s", err, out)
	}
}

func (n *Node) writeNodeConfig() {
	writeJSON := func(name string, config Object) {
		data, err := json.Marshal(config)
		n.check(err)
		n.writeFile(name, data)
	}
	n.check(os.Mkdir(filepath.Join(n.dir, "cni"), 0o700))
	// Unlike a bridge, ptp routes all traffic, so Services work without the br_netfilter module.
	writeJSON("cni/pods.conflist", Object{"cniVersion": "1.0.0", "name": "pods", "plugins": []Object{{
		"type": "ptp", "ipam": Object{"type": "host-local", "subnet": PodCIDR, "routes": []Object{{"dst": "0.0.0.0/0"}}},
	}}})
	// Lowering an OOM score needs CAP_SYS_RESOURCE, which root may lack. All three daemons avoid it.
	n.writeFile("containerd.toml", fmt.Appendf(nil, `version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true
cni = {bin_dir = %q, conf_dir = %q}
registry.mirrors."docker.io".endpoint = ["http://%s"]
registry.mirrors.%q.endpoint = ["http://%[3]s"]
registry.mirrors."registry.k8s.io".endpoint = ["http://%[3]s"]
`, cniDir, filepath.Join(n.dir, "cni"), n.Registry.Address, RegistryAddress))
	writeJSON("kube-proxy.json", Object{
		"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration",
		"clientConnection": Object{"kubeconfig": n.Kubeconfig}, "hostnameOverride": NodeName,
		"mode": "nftables", "clusterCIDR": PodCIDR, "oomScoreAdj": 0,
		"conntrack": Object{"maxPerCore": 0}, // the limit belongs to the machine
	})
	writeJSON("kubelet.json", Object{
		"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
		"containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock", "volumePluginDir": "/run/plugins",
		"failCgroupV1": false, "failSwapOn": false, "oomScoreAdj": 0, "makeIPTablesUtilChains": false,
		"clusterDNS": []string{NodeIP}, "clusterDomain": "cluster.local", "resolvConf": "",
		"evictionHard": Object{"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
		"syncFrequency": "5s", // of ConfigMap and Secret volumes
		// Only the test's network namespace can reach the kubelet.
		"authentication": Object{"anonymous": Object{"enabled": true}, "webhook": Object{"enabled": false}},
		"authorization":  Object{"mode": "AlwaysAllow"},
	})
	n.writeFile("kubelet.flags", fmt.Appendf(nil, "--kubeconfig=%s --hostname-override=%s --node-ip=%s --node-labels=%s=%s",
		filepath.Base(n.Kubeconfig), NodeName, NodeIP, zoneLabel, NodeZone))
}

// startSandbox runs node.sh, which stops when this process closes its end of a pipe or dies.
func (n *Node) startSandbox() *process {
	n.writeFile("node.sh", nodeScript)
	cmd := exec.Command("bash", "node.sh")
	// The script must outlive the test to clean up. It gets no signals from the terminal, and without
	// the test's environment, package reaper does not kill it.
	cmd.Env, cmd.SysProcAttr = []string{"PATH=" + os.Getenv("PATH")}, &syscall.SysProcAttr{Setsid: true}
	stdin, err := cmd.StdinPipe()
	n.check(err)
	p := n.startCommand("node", cmd)
	n.t.Cleanup(func() {
		stdin.Close()
		<-p.exited
	})
	return p
}

// describe returns what helps to explain a failure: the daemons' logs, the pods and their logs, and warnings.
func (n *Node) describe() string {
	var b strings.Builder
	for _, name := range []string{"node", "containerd", "kubelet", "kube-proxy", dnsServer} {
		fmt.Fprintf(&b, "== %s\n%s", name, tail(filepath.Join(n.dir, name+".log")))
	}
	kubectl := func(args ...string) {
		out, _ := n.KubectlCommand(append(args, "--request-timeout=10s")...).CombinedOutput()
		fmt.Fprintf(&b, "== kubectl %s\n%s", strings.Join(args, " "), out)
	}
	kubectl("get", "pods", "--all-namespaces", "--output=wide")
	kubectl("events", "--all-namespaces", "--types=Warning")
	var pods struct {
		Items []struct {
			Metadata struct{ Namespace, Name string }
		}
	}
	_ = n.Try("GET", "/api/v1/pods?fieldSelector=spec.nodeName="+NodeName, nil, &pods) // kubectl has shown the error
	for _, p := range pods.Items {
		kubectl("logs", "--namespace", p.Metadata.Namespace, p.Metadata.Name, "--all-containers", "--tail=30")
	}
	return b.String()
}

// Forward makes a server on loopback or a Unix socket reachable from pods, and returns its address there.
func (n *Node) Forward(network, address string) string {
	n.t.Helper()
	return n.forward(NodeIP+":0", network, address)
}

func (n *Node) forward(listen, network, address string) string {
	n.t.Helper()
	l, err := net.Listen("tcp", listen)
	n.check(err)
	n.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				server, err := net.DialTimeout(network, address, time.Minute)
				if err != nil {
					return
				}
				go func() {
					defer server.Close()
					_, _ = io.Copy(server, client)
				}()
				_, _ = io.Copy(client, server)
			}()
		}
	}()
	return l.Addr().String()
}

// Processes returns the IDs of a pod's processes, to which a test can send signals without Kubernetes
// knowing. They include the sandbox's, so killing them all has the effect of a reboot: the containers
// restart with their volumes, and the pod gets a new address.
func (n *Node) Processes(namespace, pod string) (pids []int) {
	n.t.Helper()
	var p struct{ Metadata struct{ UID string } }
	n.Do("GET", "/api/v1/namespaces/"+namespace+"/pods/"+pod, nil, &p)
	files, _ := filepath.Glob("/proc/[0-9]*/cgroup")
	for _, file := range files {
		if paths, _ := os.ReadFile(file); strings.Contains(string(paths), "/pod"+p.Metadata.UID) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			pids = append(pids, pid)
		}
	}
	if len(pids) == 0 {
		n.t.Fatalf("the pod %s/%s has no processes", namespace, pod)
	}
	return pids
}
