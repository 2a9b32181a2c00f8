//go:build cloud

package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

const (
	// nodeIP is the address at which pods reach the test's network namespace.
	nodeIP = "100.64.0.1"
	// apiServiceIP is the cluster IP of the Kubernetes API, which its certificate includes.
	apiServiceIP = "172.30.0.1"
	zoneLabel    = "topology.kubernetes.io/zone"
)

// kubelet plays scheduler, kubelet, kube-proxy and cluster DNS for one namespace. Each pod gets a
// network namespace, and each container runs the binary under test in runc, with its arguments,
// environment, volumes and user. It acts only during calls to until.
type kubelet struct {
	t         *testing.T
	cluster   *kubetest.Cluster
	namespace string
	zones     []string // each has the node "node-ZONE"
	dir       string
	started   int
	proxied   map[string]bool // Service addresses

	mu   sync.Mutex             // for the Service proxies
	pods map[string]*kubeletPod // by UID
}

type kubeletPod struct {
	corev1.Pod
	ip, dir    string
	sandbox    *exec.Cmd // holds the network namespace
	containers []*podContainer
	ready      bool          // guarded by kubelet.mu
	stopped    chan struct{} // nil until the pod is terminating
}

type podContainer struct {
	corev1.Container
	id     string
	log    *outputBuffer
	exited chan struct{}
	err    error // set before exited is closed
}

func newKubelet(t *testing.T, c *kubetest.Cluster, namespace string, zones ...string) *kubelet {
	k := &kubelet{t: t, cluster: c, namespace: namespace, zones: zones, dir: t.TempDir(), pods: map[string]*kubeletPod{}, proxied: map[string]bool{}}
	k.ip(nil, "link add name pods type bridge", "addr add "+nodeIP+"/16 dev pods", "link set pods address 02:00:00:00:00:01 up",
		"route add local 172.30.0.0/16 dev lo")
	k.forward(apiServiceIP+":443", "tcp", func() string { return strings.TrimPrefix(c.URL, "https://") })
	for _, zone := range zones {
		c.AddNode("node-"+zone, zone)
		c.Do("PATCH", "/api/v1/nodes/node-"+zone, kubetest.Object{
			"metadata": kubetest.Object{"labels": kubetest.Object{"kubernetes.io/os": "linux"}}, "spec": kubetest.Object{"taints": nil},
		}, nil)
	}
	ca, err := os.ReadFile(c.CAFile)
	k.check(err)
	c.Do("POST", k.path("configmaps"), kubetest.Object{"metadata": kubetest.Object{"name": "kube-root-ca.crt"}, "data": kubetest.Object{"ca.crt": string(ca)}}, nil)
	k.check(os.WriteFile(filepath.Join(k.dir, "hosts"), nil, 0o644))
	t.Cleanup(func() {
		for _, p := range k.pods {
			for _, c := range p.containers {
				if t.Failed() {
					t.Logf("output of %s in %s:\n%s", c.Name, p.Name, c.log.tail(25))
				}
			}
			k.remove(p)
		}
	})
	return k
}

func (k *kubelet) check(err error) {
	k.t.Helper()
	if err != nil {
		k.t.Fatal(err)
	}
}

func (k *kubelet) path(elem ...string) string {
	return "/api/v1/namespaces/" + k.namespace + "/" + strings.Join(elem, "/")
}

// ip runs commands of the ip program, in p's network namespace unless p is nil.
func (k *kubelet) ip(p *kubeletPod, commands ...string) {
	cmd := exec.Command("ip", "-batch", "-")
	if p != nil {
		cmd = exec.Command("nsenter", "--net="+p.netns(), "ip", "-batch", "-")
	}
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		k.t.Fatalf("ip %q: %v\n%s", commands, err, out)
	}
}

func (p *kubeletPod) netns() string { return fmt.Sprintf("/proc/%d/ns/net", p.sandbox.Process.Pid) }

// forward proxies each TCP connection on address to the current result of target.
func (k *kubelet) forward(address, network string, target func() string) {
	l, err := net.Listen("tcp", address)
	k.check(err)
	k.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				server, err := net.Dial(network, target())
				if err != nil {
					return
				}
				go func() {
					io.Copy(server, client)
					server.Close()
				}()
				io.Copy(client, server)
			}()
		}
	}()
}

// until runs the pods until cond is true. A container that exits by itself fails the test.
func (k *kubelet) until(description string, cond func() bool) {
	k.t.Helper()
	eventually(k.t, description, func() bool {
		k.syncPods()
		k.syncServices()
		return cond()
	})
	k.t.Log(time.Now().Format(time.TimeOnly), description)
}

func (k *kubelet) syncPods() {
	var list corev1.PodList
	k.cluster.Do("GET", k.path("pods"), nil, &list)
	gone := maps.Clone(k.pods)
	for _, pod := range list.Items {
		delete(gone, string(pod.UID))
		switch p := k.pods[string(pod.UID)]; {
		case p == nil && pod.DeletionTimestamp == nil:
			k.start(pod)
		case p != nil && pod.DeletionTimestamp != nil:
			k.terminate(p)
		case p != nil:
			k.writeVolumes(p, func(v corev1.Volume) bool { return v.ConfigMap != nil })
			k.probe(p)
		}
	}
	for _, p := range gone { // deleted by force
		k.remove(p)
	}
}

// syncServices proxies the TCP ports of cluster IPs, and publishes the names of StatefulSets' pods.
func (k *kubelet) syncServices() {
	var list corev1.ServiceList
	k.cluster.Do("GET", k.path("services"), nil, &list)
	var hosts []string
	for _, s := range list.Items {
		if s.Spec.ClusterIP == corev1.ClusterIPNone {
			for _, p := range k.pods {
				if p.Spec.Subdomain == s.Name && p.matches(s.Spec.Selector) && (p.ready || s.Spec.PublishNotReadyAddresses) {
					hosts = append(hosts, fmt.Sprintf("%s %s.%s.%s.svc.cluster.local\n", p.ip, p.Spec.Hostname, s.Name, k.namespace))
				}
			}
			continue
		}
		for _, port := range s.Spec.Ports {
			if address := fmt.Sprintf("%s:%d", s.Spec.ClusterIP, port.Port); port.Protocol == corev1.ProtocolTCP && !k.proxied[address] {
				k.proxied[address] = true
				k.forward(address, "tcp", func() string { return k.pickEndpoint(s.Spec.Selector, port.TargetPort.StrVal) })
			}
		}
	}
	slices.Sort(hosts)
	path, text := filepath.Join(k.dir, "hosts"), strings.Join(hosts, "")
	if old, _ := os.ReadFile(path); string(old) != text {
		k.check(os.WriteFile(path, []byte(text), 0o644)) // in place, because it is bind-mounted
	}
}

func (k *kubelet) pickEndpoint(selector map[string]string, port string) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	var addresses []string
	for _, p := range k.pods {
		if p.ready && p.matches(selector) {
			addresses = append(addresses, p.address(port))
		}
	}
	if len(addresses) == 0 {
		return ""
	}
	return addresses[rand.N(len(addresses))]
}

// serviceAddress returns the cluster IP of a Service with the port.
func (k *kubelet) serviceAddress(name string, port int) string {
	var s corev1.Service
	k.cluster.Do("GET", k.path("services", name), nil, &s)
	return fmt.Sprintf("%s:%d", s.Spec.ClusterIP, port)
}

func (p *kubeletPod) matches(selector map[string]string) bool {
	for key, value := range selector {
		if p.Labels[key] != value {
			return false
		}
	}
	return true
}

// address returns the address of a named port of the pod's first container.
func (p *kubeletPod) address(port string) string {
	for _, x := range p.Spec.Containers[0].Ports {
		if x.Name == port {
			return fmt.Sprintf("%s:%d", p.ip, x.ContainerPort)
		}
	}
	return ""
}

// pod returns the running pod with the given name, or nil.
func (k *kubelet) pod(name string) *kubeletPod {
	for _, p := range k.pods {
		if p.Name == name {
			return p
		}
	}
	return nil
}

// schedule returns the node for a pod: that of its DaemonSet, or the one that spreads its siblings best.
func (k *kubelet) schedule(pod corev1.Pod) string {
	if a := pod.Spec.Affinity; a != nil {
		return a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms[0].MatchFields[0].Values[0]
	}
	siblings := map[string]int{}
	for _, p := range k.pods {
		if p.Name != pod.Name && p.matches(pod.Spec.TopologySpreadConstraints[0].LabelSelector.MatchLabels) {
			siblings[p.Labels[zoneLabel]]++
		}
	}
	return "node-" + slices.MinFunc(k.zones, func(a, b string) int { return siblings[a] - siblings[b] })
}

func (k *kubelet) start(pod corev1.Pod) {
	k.started++
	node := k.schedule(pod)
	k.cluster.Do("POST", k.path("pods", pod.Name, "binding"), kubetest.Object{"metadata": kubetest.Object{"name": pod.Name}, "target": kubetest.Object{"name": node}}, nil)
	pod.Labels[zoneLabel] = strings.TrimPrefix(node, "node-") // as the API server does since 1.35

	p := &kubeletPod{Pod: pod, ip: fmt.Sprintf("100.64.1.%d", k.started), dir: filepath.Join(k.dir, string(pod.UID))}
	p.sandbox = exec.Command("sleep", "infinity")
	p.sandbox.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	k.check(p.sandbox.Start())
	k.mu.Lock()
	k.pods[string(pod.UID)] = p
	k.mu.Unlock()
	link := "pod" + strconv.Itoa(k.started)
	k.ip(nil, fmt.Sprintf("link add name %s type veth peer name eth0 netns %d", link, p.sandbox.Process.Pid), "link set "+link+" master pods up")
	k.ip(p, "link set lo up", "addr add "+p.ip+"/16 dev eth0", "link set eth0 up", "route add default via "+nodeIP)
	k.writeVolumes(p, func(corev1.Volume) bool { return true })
	for _, c := range pod.Spec.Containers {
		k.startContainer(p, c)
	}
	k.setReady(p, false)
}

func (k *kubelet) secret(name string) map[string][]byte {
	var s corev1.Secret
	k.cluster.Do("GET", k.path("secrets", name), nil, &s)
	return s.Data
}

// addConfigMap adds a ConfigMap's entries to files. It may be gone while a release is uninstalled.
func (k *kubelet) addConfigMap(files map[string][]byte, name string) {
	var m corev1.ConfigMap
	if k.cluster.Try("GET", k.path("configmaps", name), nil, &m) == nil {
		for key, value := range m.Data {
			files[key] = []byte(value)
		}
	}
}

// writeVolumes creates or updates volumes, with the owners and modes that a kubelet uses without fsGroup.
func (k *kubelet) writeVolumes(p *kubeletPod, selected func(corev1.Volume) bool) {
	for _, v := range p.Spec.Volumes {
		if !selected(v) {
			continue
		}
		dir := filepath.Join(p.dir, "volumes", v.Name)
		k.check(errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o777)))
		files, mode := map[string][]byte{}, int32(0o644)
		switch {
		case v.Secret != nil:
			files, mode = k.secret(v.Secret.SecretName), *v.Secret.DefaultMode
		case v.ConfigMap != nil:
			k.addConfigMap(files, v.ConfigMap.Name)
		case v.Projected != nil:
			for _, s := range v.Projected.Sources {
				if s.ConfigMap != nil {
					k.addConfigMap(files, s.ConfigMap.Name)
				} else if s.ServiceAccountToken != nil {
					path := filepath.Join(dir, s.ServiceAccountToken.Path)
					token := k.token(p, s.ServiceAccountToken.Audience)
					k.check(errors.Join(os.WriteFile(path, []byte(token), 0o600), os.Chown(path, int(*p.Spec.SecurityContext.RunAsUser), 0)))
				}
			}
		}
		for name, content := range files {
			path := filepath.Join(dir, name)
			if old, _ := os.ReadFile(path); string(old) != string(content) {
				target := fmt.Sprintf("..%s.%d", name, rand.Int())
				k.check(errors.Join(os.WriteFile(filepath.Join(dir, target), content, fs.FileMode(mode)), os.Symlink(target, path+".new"), os.Rename(path+".new", path)))
			}
		}
	}
}

func (k *kubelet) token(p *kubeletPod, audience string) string {
	var out struct{ Status struct{ Token string } }
	k.cluster.Do("POST", k.path("serviceaccounts", p.Spec.ServiceAccountName, "token"), kubetest.Object{"spec": kubetest.Object{
		"audiences":      strings.Fields(audience),
		"boundObjectRef": kubetest.Object{"apiVersion": "v1", "kind": "Pod", "name": p.Name, "uid": p.UID},
	}}, &out)
	return out.Status.Token
}

func (k *kubelet) environment(p *kubeletPod, c corev1.Container) map[string]string {
	env := map[string]string{"PATH": "/usr/local/bin", "KUBERNETES_SERVICE_HOST": apiServiceIP, "KUBERNETES_SERVICE_PORT": "443"}
	for _, from := range c.EnvFrom {
		for name, value := range k.secret(from.SecretRef.Name) {
			env[name] = string(value)
		}
	}
	fields := map[string]string{"status.podIP": p.ip, "metadata.labels['" + zoneLabel + "']": p.Labels[zoneLabel]}
	for _, e := range c.Env {
		switch from := e.ValueFrom; {
		case from == nil:
			env[e.Name] = e.Value
		case from.SecretKeyRef != nil:
			env[e.Name] = string(k.secret(from.SecretKeyRef.Name)[from.SecretKeyRef.Key])
		default:
			env[e.Name] = fields[from.FieldRef.FieldPath]
		}
	}
	return env
}

var envReference = regexp.MustCompile(`\$\((\w+)\)`)

func (k *kubelet) startContainer(p *kubeletPod, spec corev1.Container) {
	type object = kubetest.Object
	variables := k.environment(p, spec)
	args, env := []string{"fairlead"}, []string{}
	for _, arg := range spec.Args {
		args = append(args, envReference.ReplaceAllStringFunc(arg, func(ref string) string { return cmp.Or(variables[ref[2:len(ref)-1]], ref) }))
	}
	for name, value := range variables {
		env = append(env, name+"="+value)
	}
	mounts := []object{{"destination": "/proc", "type": "proc", "source": "proc"}, {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"}}
	bind := func(source, destination string, readOnly bool) {
		access := map[bool]string{true: "ro", false: "rw"}[readOnly]
		mounts = append(mounts, object{"destination": destination, "type": "bind", "source": source, "options": []string{"bind", access}})
	}
	bind(fairlead, "/usr/local/bin/fairlead", true)
	bind(filepath.Join(k.dir, "hosts"), "/etc/hosts", true)
	for _, dir := range []string{"/lib", "/lib64"} { // unlike the image's binary, this one is linked dynamically
		if _, err := os.Stat(dir); err == nil {
			bind(dir, dir, true)
		}
	}
	for _, m := range spec.VolumeMounts {
		bind(filepath.Join(p.dir, "volumes", m.Name), m.MountPath, m.ReadOnly)
	}
	config, err := json.Marshal(object{
		"ociVersion": "1.0.2", "hostname": p.Name, "mounts": mounts,
		"root": object{"path": "rootfs", "readonly": *spec.SecurityContext.ReadOnlyRootFilesystem},
		"process": object{
			"args": args, "env": env, "cwd": "/", "noNewPrivileges": true, "capabilities": object{},
			"user": object{"uid": *p.Spec.SecurityContext.RunAsUser, "gid": *p.Spec.SecurityContext.RunAsGroup},
		},
		"linux": object{"namespaces": []object{{"type": "pid"}, {"type": "mount"}, {"type": "uts"}, {"type": "network", "path": p.netns()}}},
	})
	bundle := filepath.Join(p.dir, spec.Name)
	k.check(errors.Join(err, os.MkdirAll(filepath.Join(bundle, "rootfs"), 0o755), os.WriteFile(filepath.Join(bundle, "config.json"), config, 0o600)))

	c := &podContainer{Container: spec, id: string(p.UID) + "-" + spec.Name, log: newOutputBuffer(), exited: make(chan struct{})}
	cmd := k.runc(context.Background(), "run", "--bundle", bundle, c.id)
	cmd.Stdout, cmd.Stderr = c.log, c.log
	k.check(cmd.Start())
	p.containers = append(p.containers, c)
	go func() {
		c.err = cmd.Wait()
		close(c.exited)
	}()
}

func (k *kubelet) runc(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "runc", append([]string{"--root", filepath.Join(k.dir, "runc")}, args...)...)
}

// exec runs the CLI in a pod's first container, as kubectl exec does, and returns its standard output.
func (k *kubelet) exec(pod string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(k.t.Context(), hangTimeout)
	defer cancel()
	var stderr strings.Builder
	cmd := k.runc(ctx, append([]string{"exec", k.pod(pod).containers[0].id, "fairlead"}, args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("fairlead %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	return string(out), err
}

var probeClient = &http.Client{Timeout: 3 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

func (k *kubelet) probe(p *kubeletPod) {
	for _, c := range p.containers {
		select {
		case <-c.exited:
			k.t.Fatalf("%s in %s exited: %v", c.Name, p.Name, c.err)
		default:
		}
	}
	c, ready := p.containers[0], true
	for _, probe := range []*corev1.Probe{c.StartupProbe, c.LivenessProbe, c.ReadinessProbe} {
		resp, err := probeClient.Get("http://" + p.address(probe.HTTPGet.Port.StrVal) + probe.HTTPGet.Path)
		if ready = err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK; !ready {
			break
		}
	}
	if ready != p.ready {
		k.setReady(p, ready)
	}
}

func (k *kubelet) setReady(p *kubeletPod, ready bool) {
	k.mu.Lock()
	p.ready = ready
	k.mu.Unlock()
	condition := kubetest.Object{"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[ready], "lastTransitionTime": time.Now().Format(time.RFC3339)}
	// This fails if the pod was just deleted, which the next sync handles.
	_ = k.cluster.Try("PATCH", k.path("pods", p.Name, "status"), kubetest.Object{"status": kubetest.Object{
		"phase": "Running", "podIP": p.ip, "podIPs": []kubetest.Object{{"ip": p.ip}}, "conditions": []kubetest.Object{condition},
	}}, nil)
}

// terminate advances a graceful deletion. Every container must exit successfully on SIGTERM.
func (k *kubelet) terminate(p *kubeletPod) {
	if p.stopped == nil {
		k.setReady(p, false)
		p.stopped = make(chan struct{})
		go func() {
			defer close(p.stopped)
			for _, c := range p.containers {
				if c.Lifecycle != nil {
					time.Sleep(time.Duration(c.Lifecycle.PreStop.Sleep.Seconds) * time.Second)
				}
				_ = k.runc(context.Background(), "kill", c.id, "TERM").Run() // it may have exited
				<-c.exited
			}
		}()
	}
	select {
	case <-p.stopped:
		for _, c := range p.containers {
			if c.err != nil {
				k.t.Errorf("%s in %s did not stop cleanly: %v\n%s", c.Name, p.Name, c.err, c.log.tail(20))
			}
		}
		k.remove(p)
		k.cluster.Do("DELETE", k.path("pods", p.Name)+"?gracePeriodSeconds=0", nil, nil)
	default:
	}
}

// remove kills a pod's containers and deletes its network.
func (k *kubelet) remove(p *kubeletPod) {
	k.mu.Lock()
	delete(k.pods, string(p.UID))
	k.mu.Unlock()
	for _, c := range p.containers {
		for exited := false; !exited; { // runc may still be creating the container
			_ = k.runc(context.Background(), "kill", c.id, "KILL").Run()
			select {
			case <-c.exited:
				exited = true
			case <-time.After(time.Second):
			}
		}
	}
	p.sandbox.Process.Kill()
	p.sandbox.Wait()
}
