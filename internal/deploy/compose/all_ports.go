package compose

import (
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Under Compose, a container can connect to any port of another that shares a network with it. This file gives the
// services of an application the same access.

const httpPort = 80

var portVariable = naming.LazyRegexp(`\$\{?PORT\b`)

// addAllPorts lets the application call w on every port.
func (t *translator) addAllPorts(w *draft, settings object) {
	if w.port == 0 && !w.mayBeWorker && portVariable().MatchString(strings.Join(w.commandLine(), " ")) {
		return // it lets the host choose its port, to which every number then leads
	}
	settings.set("furtherPorts", t.furtherPorts(w))
	if w.asksForPods() && !w.mayBeWorker {
		return
	}
	settings["allPorts"] = true
	if peers := t.peersOf(w); w.public && len(peers) < len(t.workloads) { // a private service's policy lists them
		settings["allPortsCallers"] = peers
	}
}

// furtherPorts returns the ports that allPorts alone may not provide: 80, which would lead to an HTTP service's main
// port, and those that are known to be called, which a Kubernetes runtime must refuse.
func (t *translator) furtherPorts(w *draft) (ports []int) {
	if w.port == 0 {
		return nil
	}
	if w.protocol != view.TCP && slices.Contains(w.declaredPorts(), httpPort) {
		ports = append(ports, httpPort)
	}
	for _, c := range callsTo(w) {
		if c.certain && w.ext.Port == 0 {
			ports = append(ports, c.port)
		}
	}
	slices.Sort(ports)
	return slices.DeleteFunc(slices.Compact(ports), func(port int) bool { return port == 0 || port == w.port })
}

// asksForPods reports whether the file itself gives w a Kubernetes runtime. [Application.FitPorts] handles any other.
func (w *draft) asksForPods() bool {
	runtime, _ := w.ext.Settings["runtime"].(string)
	return workload.Template{Runtime: runtime}.KubernetesRuntime() != ""
}

// serves reports whether anything shows that w listens on a port.
func (w *draft) serves() bool { return !w.mayBeWorker && w.kind == workload.ServiceWorkload }

// FitPorts adapts one of a's services to its runtime, and to how it is deployed. deployed is the zero value for a
// new one. It reports whether the service has become a pool, which has no policy.
func (a *Application) FitPorts(s *manifest.Service, deployed workload.Template) (isPool bool) {
	s.EditTemplate(func(t *workload.Template) {
		hasDependents, mayBeWorker := a.workers[s.Name]
		onPods := t.KubernetesRuntime() != ""
		servedOnePort := deployed.IsContainer() && deployed.HasPort() && !deployed.AllPorts
		usedChosenPort := servedOnePort && deployed.Container.Port == 0
		switch {
		case mayBeWorker && deployed.Kind == workload.PoolWorkload: // a workload keeps its kind
			isPool = true
		case mayBeWorker && onPods: // one that may be called is refused instead
			isPool = !hasDependents && !deployed.IsContainer()
		case onPods, usedChosenPort && !t.HasMainPort():
			t.AllPorts, t.AllPortsCallers = false, nil
		}
		if isPool {
			maps.DeleteFunc(t.ServiceAliases, func(_, target string) bool { return target == s.Name })
			t.Kind, t.Protocol, t.MTLS, t.AllPorts = workload.PoolWorkload, "", false, false
			delete(t.Env, "PORT")
		}
	})
	if isPool {
		s.Visibility = service.Unstated
	}
	return isPool
}
