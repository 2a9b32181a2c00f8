package scenario

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// Addresses in the sandbox. Hosts have addresses in 10.1.0.0/16, and pods in 10.244.0.0/14.
const (
	testerPort    = ":7000"
	testerAddress = "127.0.0.1" + testerPort
	envoyAddress  = "127.0.0.1:7001"
	xdsAddressA   = "127.0.0.1:7002"
	xdsAddressB   = "127.0.0.1:7003"
	dnsAddress    = "127.0.0.1:7004"
	relayPort     = "7006"
	relayAddress  = "127.0.0.1:" + relayPort
)

// rollbackWindow replaces the default of ten minutes, so that a round can wait until a release is verified.
const rollbackWindow = 40 * time.Second

var hostZones = map[string]string{"host-1": "a", "host-2": "b", "host-3": "a", "host-4": "b"}

// callerHost runs the instance through which the tester uses the node proxy. Nothing moves it from there.
const callerHost = "host-3"

// world is a running region with its clients, and everything that is known about it.
//
// One lock guards all of it. Operations, faults and checks run with the lock held, and release it only
// while they wait, through [world.unlocked].
type world struct {
	Config
	started  time.Time
	cluster  *clustertest.Cluster
	kube     *kubetest.Cluster // nil if the plan has no pods
	node     *kubetest.Node    // nil if it does not use the runtime
	image    string            // of App, if there is a node
	api      fairleadv1connect.ServiceAPIServiceClient
	alertAPI fairleadv1connect.AlertAPIServiceClient
	roles    map[string]*clustertest.Process
	clients  []*client
	// lateness is the total time, in nanoseconds, for which the tester was ready to run but had to wait.
	lateness atomic.Int64
	cleanups struct {
		sync.Mutex
		all []func()
	}

	mu sync.Mutex
	history
	modes      map[*process]func(mode string) // changes the behavior of a running process
	badHosts   []string
	applied    string          // the service whose settings the apply operation declares
	busy       map[string]bool // the subjects of faults and operations that must not overlap
	services   map[string]*service
	roundStart time.Duration
	// followUps are called repeatedly once a round's steps have ended, until they return no problem.
	followUps  []func() (problem string)
	violations []Violation
	pager      pager
}

func (w *world) now() time.Duration { return time.Since(w.started) }

func (w *world) logf(format string, args ...any) {
	fmt.Fprintf(w.Log, "%7s  %s\n", clock(w.now()), fmt.Sprintf(format, args...))
}

func (w *world) violate(rule Rule, target, format string, args ...any) {
	w.violations = append(w.violations, Violation{rule, target, fmt.Sprintf(format, args...)})
}

func (w *world) unlocked(f func()) {
	w.mu.Unlock()
	defer w.mu.Lock()
	f()
}

func (w *world) sleep(d time.Duration) { w.unlocked(func() { time.Sleep(d) }) }

// await waits for at most limit until done returns true, and returns its last result.
func (w *world) await(limit time.Duration, done func() bool) bool {
	for deadline := w.now() + limit; !done(); w.sleep(200 * time.Millisecond) {
		if w.now() > deadline {
			return false
		}
	}
	return true
}

// background runs f in a new goroutine, with the lock held.
func (w *world) background(group *sync.WaitGroup, f func()) {
	group.Go(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		f()
	})
}

// begin records that an effect applies to the subjects until end is called.
func (w *world) begin(e effect, subjects ...string) (end func()) {
	first := len(w.conditions)
	for _, subject := range subjects {
		w.conditions = append(w.conditions, &condition{span{w.now(), forever}, e, subject})
	}
	return func() {
		for _, c := range w.conditions[first : first+len(subjects)] {
			c.to = min(c.to, w.now())
		}
	}
}

// check ends the run if the tester itself has failed.
func (w *world) check(err error) {
	if err != nil {
		w.Fatalf("%v", err)
	}
}

// Fatalf implements kubetest.TB. Unlike a test's, it can be called from any goroutine.
func (w *world) Fatalf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", args...)
	w.cleanUp()
	os.Exit(1)
}

// Helper implements kubetest.TB.
func (*world) Helper() {}

// Cleanup implements kubetest.TB.
func (w *world) Cleanup(f func()) {
	w.cleanups.Lock()
	defer w.cleanups.Unlock()
	w.cleanups.all = append(w.cleanups.all, f)
}

// cleanUp stops Kubernetes. Everything else ends with the sandbox, but a node's cgroups would not.
func (w *world) cleanUp() {
	w.cleanups.Lock()
	defer w.cleanups.Unlock()
	for _, f := range slices.Backward(w.cleanups.all) {
		f()
	}
	w.cleanups.all = nil
}

// TempDir implements kubetest.TB.
func (w *world) TempDir() string {
	dir, err := os.MkdirTemp(w.Dir, "kubernetes")
	w.check(err)
	return dir
}

func (w *world) path(name string) string { return filepath.Join(w.Dir, name) }

// exec runs a program of the tester with the given input.
func (w *world) exec(input, program string, args ...string) {
	cmd := exec.Command(program, args...)
	cmd.Stdin = strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		w.Fatalf("cannot run %s %v: %v\n%s%s", program, args, err, out, input)
	}
}

// roleNames lists every role's process. Each runs with its own group ID, which the firewall copies to the
// mark of its connections.
var roleNames = []string{
	"control-1", "control-2", "relay-1", "relay-2", "gateway", "gateway-2", "host-1", "host-2", "host-3", "host-4",
	"prober-a", "prober-b", "agent-a", "agent-b", runtimeName,
}

func groupOf(role string) int { return 41000 + slices.Index(roleNames, role) }

func (w *world) prepareSandbox() {
	w.check(netns.Configure())
	w.check(syscall.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"))
	w.check(os.Setenv("TMPDIR", "/run")) // so that the database's files end with the sandbox
	rules := "add table ip marks\nadd chain ip marks output { type filter hook output priority 0; }\n"
	// Reset the mark first: a new connection can reuse the conntrack entry of a blocked one.
	rules += "add rule ip marks output ct state new ct mark set 0\n"
	for _, name := range roleNames {
		rules += fmt.Sprintf("add rule ip marks output ct state new meta skgid %d ct mark set %[1]d\n", groupOf(name))
		// Small file systems can be filled.
		w.check(os.Mkdir(w.path(name), 0o700))
		w.check(syscall.Mount("tmpfs", w.path(name), "tmpfs", 0, "size=256m,mode=700"))
	}
	w.exec(rules, "nft", "-f", "-")
}

// startRegion starts every role, and Kubernetes if the plan needs it.
func (w *world) startRegion() {
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	var kube sync.WaitGroup
	kube.Go(w.startKubernetes)
	var err error
	w.cluster, err = clustertest.Start(ctx, clustertest.Config{
		Binary: w.Binary, Dir: w.Dir,
		ControlFlags: []string{"--rollback-window", rollbackWindow.String()},
		Prepare: func(name string, cmd *exec.Cmd) {
			cmd.SysProcAttr.Credential = &syscall.Credential{Gid: uint32(groupOf(name))}
			// With autogroup scheduling, Linux divides the CPU among sessions, and every instance has its own.
			cmd.SysProcAttr.Setpgid, cmd.SysProcAttr.Setsid = false, true
		},
	})
	w.check(err)
	w.api = fairleadv1connect.NewServiceAPIServiceClient(w.cluster.API())
	for _, p := range w.cluster.Processes() {
		w.roles[p.Name] = p
	}
	join := func(role, name string, flags ...string) {
		w.roles[name], err = w.cluster.Join(ctx, role, name, flags...)
		w.check(err)
	}
	join("gateway", "gateway-2", "--zone", "b", "--host-listen", "127.0.0.1:7005")
	for _, name := range []string{callerHost, "host-1", "host-2", "host-4"} {
		join("host", name, "--zone", hostZones[name], "--advertise", hostAddress(name), "--instance-dir", "/run/"+name,
			"--shared-ports", relayPort)
		if name == callerHost {
			w.must("deploy", "caller", "--pool", "--env", "RELAY="+relayAddress, "--", w.App)
		}
	}
	join("prober", "prober-a", "--zone", "a")
	join("prober", "prober-b", "--zone", "b")
	join("agent", "agent-a", "--zone", "a", "--xds", xdsAddressA)
	join("agent", "agent-b", "--zone", "b", "--xds", xdsAddressB, "--dns", dnsAddress)
	if kube.Wait(); w.kube != nil {
		w.kube.AddNamespace(staging)
		w.must("set", "source/prod", "kubernetes.kubeconfig=@"+w.kube.Kubeconfig)
	}
	if w.node != nil {
		join("host", runtimeName, "--kubernetes", "--kubeconfig", w.kube.Kubeconfig, "--namespaces", runtimeName,
			"--zone", "a", "--advertise", kubetest.NodeIP)
	}
}

func hostAddress(host string) string { return "10.1.0." + strings.TrimPrefix(host, "host-") }

func (w *world) relayAddresses() []string {
	return []string{w.cluster.Relays[0].Addr, w.cluster.Relays[1].Addr}
}

// result is the outcome of a command.
type result struct {
	accepted bool
	// uncertain is set if an attempt failed in a way that does not show whether it had an effect.
	uncertain bool
	output    string
}

// try runs a command. Like a user, it repeats the command until the control plane answers.
func (w *world) try(args ...string) (r result) {
	for deadline := w.now() + hangTimeout; ; w.sleep(time.Second) {
		var err error
		start := w.now()
		w.unlocked(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			r.output, err = w.cluster.CLI(ctx, args...)
		})
		command := strings.ReplaceAll(strings.Join(args, " "), w.Dir+"/", "")
		exit, _ := errors.AsType[*exec.ExitError](err)
		// The change is stored, and the judge decides whether that gateway has a reason to lag.
		awaitsGateway := exit != nil && exit.ExitCode() == 4 && strings.Contains(r.output, "may still use the previous routes")
		if r.accepted = err == nil || awaitsGateway; r.accepted {
			w.logf("$ fairlead %s", command)
			return r
		}
		_, r.output, _ = strings.Cut(strings.TrimSpace(err.Error()), "\n")
		outage := w.during(span{start, w.now()}, recoveryTime, stale, control)
		if exit != nil && exit.ExitCode() == 2 || !outage || w.now() > deadline {
			w.logf("$ fairlead %s\n           %s", command, strings.ReplaceAll(r.output, "\n", "\n           "))
			return r
		}
		r.uncertain = true
	}
}

// must runs a command that has no reason to be refused, unless an earlier attempt had its effect.
func (w *world) must(args ...string) result {
	r := w.try(args...)
	if !r.accepted && !r.uncertain {
		target := region
		if i := slices.IndexFunc(args, func(a string) bool { return w.services[a] != nil }); i >= 0 {
			target = args[i]
		}
		w.violate(RuleProgress, target, "fairlead %s was refused: %s", args[0], r.output)
	}
	return r
}
