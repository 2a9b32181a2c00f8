package scenario

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

// acceptProcesses records every process of the program in app.
func (w *world) acceptProcesses() {
	listener, err := net.Listen("tcp", testerPort)
	w.check(err)
	go func() {
		for {
			conn, err := listener.Accept()
			w.check(err)
			go w.followProcess(conn)
		}
	}()
}

func (w *world) followProcess(conn net.Conn) {
	defer conn.Close()
	lines, env := bufio.NewScanner(conn), map[string]string{}
	if !lines.Scan() || json.Unmarshal(lines.Bytes(), &env) != nil {
		return // it was killed at once
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	p := newProcess(strconv.Itoa(len(w.processes)), env, w.now())
	w.processes = append(w.processes, p)
	w.modes[p] = func(mode string) { fmt.Fprintln(conn, mode) }
	fmt.Fprintln(conn, p.id)
	switch {
	case slices.Contains(w.badHosts, p.host):
		w.modes[p]("crashed")
	case w.during(instant(w.now()), 0, sick, p.service):
		w.modes[p]("grey")
	default:
		w.modes[p]("healthy")
	}
	var at time.Duration // of the latest line, before the lock was acquired
	for more := true; more; {
		w.unlocked(func() { more, at = lines.Scan(), w.now() })
		switch lines.Text() {
		case "listening":
			p.listening.from = at
			w.logf("  %s listens", p)
		case "stopping":
			p.listening.to, p.terminated = at, true
		case "finished":
			p.finished = true
		}
	}
	delete(w.modes, p)
	p.running.to, p.listening.to = at, min(p.listening.to, at)
	w.logf("  %s exits", p)
}

func newProcess(id string, env map[string]string, now time.Duration) *process {
	p := &process{
		id: id, service: cmp.Or(env["FAIRLEAD_SERVICE"], env["FAIRLEAD_POOL"], env["FAIRLEAD_JOB"]), zone: env["FAIRLEAD_ZONE"],
		revision: cmp.Or(env["FAIRLEAD_REVISION"], env["FAIRLEAD_RUN"]), instance: env["FAIRLEAD_INSTANCE"],
		task:    env["FAIRLEAD_RUN"] + "/" + env["FAIRLEAD_TASK_INDEX"],
		release: release{behavior: behavior(env["BEHAVIOR"])},
		running: span{now, forever}, listening: span{forever, forever},
	}
	if name := env["FAIRLEAD_RELEASE"]; name != "" {
		p.service = releaseCommandOf(name)
	}
	p.release.number, _ = strconv.Atoi(env["RELEASE"])
	p.release.features, _ = strconv.Atoi(env["FEATURES"])
	if strings.HasPrefix(env["TESTER"], kubetest.NodeIP) {
		p.host = runtimeName
	}
	for host := range hostZones {
		if strings.Contains(env["dir"], "/"+host+"/") {
			p.host = host
		}
	}
	return p
}

func (r release) env() []string {
	return []string{
		fmt.Sprint("RELEASE=", r.number), "BEHAVIOR=" + string(r.behavior), fmt.Sprint("FEATURES=", r.features), "TESTER=" + testerAddress,
	}
}

// running returns the service's processes that are running now.
func (w *world) running(service string) []*process { return w.processesOf(service, instant(w.now())) }

const (
	// staging is the namespace, and the service name, of pods whose Service has the same annotation as a
	// production Service.
	staging = "staging"
	// stranger is the service name of a process that has taken a pod's address.
	stranger = "stranger"
	// podGracePeriod is how long a pod serves after its deletion, as with a preStop hook.
	podGracePeriod = 12 * time.Second
	// addressReuseDelay is how long an address is unused. Probers try it at least once in that time.
	addressReuseDelay = 12 * time.Second
)

// pod is a Kubernetes pod. The API server and controllers are real, and the tester acts as the kubelet.
type pod struct {
	*kubetest.Pod
	process *process
	cmd     *exec.Cmd
}

// runAt starts the program at an address, and waits until it listens.
func (w *world) runAt(address, service, zone string) (*process, *exec.Cmd) {
	cmd, token := exec.Command(w.App), fmt.Sprint(address, "@", w.now())
	cmd.Env = append(release{behavior: good}.env(), "ADDRESS="+address, "FAIRLEAD_SERVICE="+service, "FAIRLEAD_ZONE="+zone, "FAIRLEAD_INSTANCE="+token)
	w.check(cmd.Start())
	go cmd.Wait()
	var i int
	if !w.await(hangTimeout, func() bool {
		i = slices.IndexFunc(w.processes, func(p *process) bool { return p.instance == token })
		return i >= 0 && w.processes[i].listening.from < forever
	}) {
		w.Fatalf("the program did not start at %s", address)
	}
	return w.processes[i], cmd
}

func (w *world) addPod(namespace string, s *service, zone string) *pod {
	w.awaitAPIServer()
	s.podCount++
	p := &pod{Pod: w.kube.AddPod(kubetest.PodSpec{
		Name: fmt.Sprint(s.name, "-", s.podCount), Namespace: namespace, App: s.name, Revision: fmt.Sprint("r", s.releases),
		Zone: zone, Unready: true, NoServer: true,
	})}
	name, moves := s.name, s.moves
	if namespace == staging {
		name = staging
	}
	p.process, p.cmd = w.runAt(p.Address(), name, zone)
	p.process.release.number = moves
	w.awaitAPIServer()
	p.SetReady(true)
	return p
}

// deletePod begins a graceful deletion, which the round waits for.
func (w *world) deletePod(p *pod) {
	w.awaitAPIServer()
	p.Delete()
	w.background(new(sync.WaitGroup), func() {
		w.sleep(podGracePeriod)
		_ = p.cmd.Process.Signal(syscall.SIGTERM) // a fault may have killed it
		w.sleep(time.Second)
		_ = p.cmd.Process.Kill() // it has usually exited
		w.awaitAPIServer()
		p.FinishDeletion()
	})
}

func (w *world) addKubernetesService(namespace, name string) {
	w.awaitAPIServer()
	w.kube.Do("POST", "/api/v1/namespaces/"+namespace+"/services", kubetest.Object{
		"metadata": kubetest.Object{"name": name, "annotations": kubetest.Object{"fairlead.dev/service": name}},
		"spec":     kubetest.Object{"selector": kubetest.Object{"app": name}, "ports": []kubetest.Object{{"port": 80, "targetPort": 8080}}},
	}, nil)
}
