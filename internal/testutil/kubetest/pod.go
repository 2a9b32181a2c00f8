package kubetest

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
)

const zoneLabel = "topology.kubernetes.io/zone"

// AddNode creates a Node in a zone, unless it exists.
func (c *Cluster) AddNode(name, zone string) {
	c.t.Helper()
	if _, exists := c.nodes.LoadOrStore(name, true); !exists {
		c.Do("POST", "/api/v1/nodes", Object{"metadata": Object{"name": name, "labels": Object{zoneLabel: zone}}}, nil)
	}
}

// AddService creates a Service, without annotations, that selects the pods whose App is name. Its port
// is named http.
func (c *Cluster) AddService(namespace, name string, port int) {
	c.t.Helper()
	c.Do("POST", "/api/v1/namespaces/"+namespace+"/services", Object{
		"metadata": Object{"name": name},
		"spec":     Object{"selector": Object{"app": name}, "ports": []Object{{"name": "http", "port": 80, "targetPort": port}}},
	}, nil)
}

// PodSpec describes a pod. Only Name is required.
type PodSpec struct {
	Name           string
	Namespace      string // the default is "default"
	App            string // the label app
	Revision       string // the label pod-template-hash
	Labels         map[string]string
	ServiceAccount string // the default is "default"
	Zone           string // the pod runs on the Node "node-ZONE"; the default is "zone-a"
	Port           int    // the default is 8080
	Unready        bool
	// Handler serves the pod's port. The default responds to every request with the pod's name.
	Handler http.Handler
	// NoServer leaves the pod's port free, for example for a process that the test starts.
	NoServer bool
}

// Pod is a running pod. Its methods do what its kubelet would.
type Pod struct {
	PodSpec
	UID string
	IP  string // in 10.244.0.0/14, and unique in the process

	c        *Cluster
	restarts int
	server   *http.Server
}

var podCount atomic.Uint32

// AddPod creates a pod, starts its HTTP server and reports it as running.
func (c *Cluster) AddPod(spec PodSpec) *Pod {
	c.t.Helper()
	p := c.newPod(spec)
	labels := map[string]string{"app": p.App, "pod-template-hash": p.Revision}
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
	maps.Copy(labels, p.Labels)
	c.Do("POST", p.collection(), Object{
		"metadata": Object{"name": p.Name, "labels": labels},
		"spec": Object{
			"nodeName": p.Node(), "serviceAccountName": p.ServiceAccount,
			"containers": []Object{{"name": "app", "image": "app", "ports": []Object{{"name": "http", "containerPort": p.Port}}}},
		},
	}, nil)
	p.run()
	return p
}

// SchedulePod is like AddPod for a pending pod that a controller created. It ignores the labels and
// service account in spec.
func (c *Cluster) SchedulePod(spec PodSpec) *Pod {
	c.t.Helper()
	p := c.newPod(spec)
	c.Do("POST", p.Path()+"/binding", Object{"metadata": Object{"name": p.Name}, "target": Object{"name": p.Node()}}, nil)
	p.run()
	return p
}

func (c *Cluster) newPod(spec PodSpec) *Pod {
	n := podCount.Add(1)
	p := &Pod{PodSpec: spec, c: c, IP: fmt.Sprintf("10.%d.%d.%d", 244+n/250/256, n/250%256, 1+n%250)}
	p.Namespace, p.ServiceAccount = cmp.Or(p.Namespace, "default"), cmp.Or(p.ServiceAccount, "default")
	p.Zone, p.Port = cmp.Or(p.Zone, "zone-a"), cmp.Or(p.Port, 8080)
	if p.Handler == nil {
		p.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, spec.Name) })
	}
	c.AddNode(p.Node(), p.Zone)
	c.t.Cleanup(p.StopServer)
	return p
}

// Address returns IP:PORT.
func (p *Pod) Address() string { return net.JoinHostPort(p.IP, strconv.Itoa(p.Port)) }

// Node returns the name of the pod's Node.
func (p *Pod) Node() string { return "node-" + p.Zone }

// Path returns the pod's API path.
func (p *Pod) Path() string { return p.collection() + "/" + p.Name }

func (p *Pod) collection() string { return "/api/v1/namespaces/" + p.Namespace + "/pods" }

func (p *Pod) run() {
	p.c.t.Helper()
	if !p.NoServer {
		l, err := net.Listen("tcp", p.Address())
		p.c.check(err)
		p.server = &http.Server{Handler: p.Handler}
		go p.server.Serve(l)
	}
	p.SetReady(!p.Unready)
}

// SetReady reports the result of the pod's readiness probe. The server keeps running.
func (p *Pod) SetReady(ready bool) {
	p.c.t.Helper()
	p.Unready = !ready
	condition := "False"
	if ready {
		condition = "True"
	}
	var out struct{ Metadata struct{ UID string } }
	p.c.Do("PATCH", p.Path()+"/status", Object{"status": Object{
		"phase": "Running", "podIP": p.IP, "podIPs": []Object{{"ip": p.IP}},
		"conditions": []Object{{"type": "Ready", "status": condition}},
		"containerStatuses": []Object{{
			"name": "app", "image": "app", "ready": ready, "restartCount": p.restarts, "state": Object{"running": Object{}},
		}},
	}}, &out)
	p.UID = out.Metadata.UID
}

// Restart restarts the pod's server and increments its restart count.
func (p *Pod) Restart() {
	p.c.t.Helper()
	p.StopServer()
	p.restarts++
	p.run()
}

// StopServer closes the pod's port and connections, as a crash would, without informing Kubernetes.
func (p *Pod) StopServer() {
	if p.server != nil {
		p.server.Close()
	}
}

// Delete begins a graceful deletion. The pod serves, and is terminating, until FinishDeletion.
func (p *Pod) Delete() {
	p.c.t.Helper()
	p.c.Do("DELETE", p.Path(), nil, nil)
}

// FinishDeletion stops the server and removes the pod. Without Delete, it is a forced deletion.
func (p *Pod) FinishDeletion() {
	p.c.t.Helper()
	p.StopServer()
	p.c.Do("DELETE", p.Path()+"?gracePeriodSeconds=0", nil, nil)
}

// Token returns a token of the pod's service account that is bound to the pod, like a projected one.
// Without audiences, it is valid for the API server.
func (p *Pod) Token(audiences ...string) string {
	p.c.t.Helper()
	return p.c.requestToken(p.Namespace, p.ServiceAccount, Object{
		"audiences":      audiences,
		"boundObjectRef": Object{"apiVersion": "v1", "kind": "Pod", "name": p.Name, "uid": p.UID},
	})
}
