package scenario

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

var faultyRoles = []string{"leader", "control", "relay-1", "gateway", "host-1", "prober-a", "agent-a", "agent-b"}

// faults lists what goes wrong. A fault records its effects, waits in [call.hold], and is then repaired.
var faults = []action{
	{name: "kill", targets: wholeRegion, variants: faultyRoles, weight: 2, run: stopRole(kill)},
	{name: "freeze", targets: wholeRegion, variants: faultyRoles, weight: 1, run: stopRole((*clustertest.Process).Pause)},
	{name: "replace-proxy", targets: wholeRegion, variants: []string{"upgrade", "crash"}, run: call.replaceProxy},
	{name: "kill-database", targets: wholeRegion, run: call.killDatabase},
	{name: "partition", targets: wholeRegion, variants: []string{"relay-2", "gateway-2", "host-2", "agent-a"}, weight: 1, run: call.partition},
	{name: "lose-machine", targets: wholeRegion, variants: []string{"host-1", "host-4"}, run: call.loseMachine},
	{name: "block-probes", targets: wholeRegion, spans: "rollout", run: call.blockProbes},
	{name: "wrong-check", targets: wholeRegion, weight: 4, spans: "rollout", run: call.wrongCheck},
	{name: "unreadable-source", targets: wholeRegion, run: call.blockSource},
	{name: "bad-host", targets: wholeRegion, variants: []string{"host-2", "host-3"}, run: call.badHost},
	{name: "full-disk", targets: wholeRegion, variants: []string{"host-3", "gateway", "agent-a", "control-1", "relay-1"}, run: call.fillDisk},
	{name: "instance", targets: deployed | pods, variants: []string{"grey", "hung"}, weight: 1, run: call.sicken},
	{name: "route", targets: deployed | pods, run: call.failRoute},
	{name: "crash", targets: deployed | exclusive, run: call.crash},
	{name: "dependency", targets: anyService, run: call.failDependency},
	{name: "address-reuse", targets: pods, run: call.reuseAddress},
	{name: "restart-api-server", targets: wholeRegion, run: call.restartAPIServer},
	{name: "kill-runtime", targets: wholeRegion, variants: []string{"in-place", "moved"}, run: call.killRuntime},
	{name: "evict", targets: movable, run: call.evict},
	{name: "force-delete", targets: movable, run: call.forceDelete},
}

// hold waits until the fault is due to be repaired.
func (c call) hold() { c.sleep(c.Length) }

// claim reserves subjects that two faults cannot have at once. It returns nil if one is taken.
func (w *world) claim(subjects ...string) (release func()) {
	if slices.ContainsFunc(subjects, func(s string) bool { return w.busy[s] }) {
		w.logf("skipped, because another fault has %v", subjects)
		return nil
	}
	set := func(busy bool) {
		for _, s := range subjects {
			w.busy[s] = busy
		}
	}
	set(true)
	return func() { set(false) }
}

var kill = (*clustertest.Process).Kill

func (w *world) stopRoles(stop func(*clustertest.Process), names ...string) {
	for _, name := range names {
		w.unlocked(func() { stop(w.roles[name]) })
	}
}

// resumeRoles resumes or restarts roles. Like a service manager, it repeats a start that fails.
func (w *world) resumeRoles(names ...string) {
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	for _, name := range names {
		var err error
		p := w.roles[name]
		w.unlocked(func() {
			for p.Resume(); p.PID() == 0 && ctx.Err() == nil; {
				if err = p.Start(ctx); err != nil {
					time.Sleep(time.Second)
				}
			}
		})
		if err != nil {
			w.violate(RuleProgress, region, "%v", err)
		}
	}
}

func stopRole(stop func(*clustertest.Process)) func(call) {
	return func(c call) {
		names, subject := []string{c.Variant}, c.Variant
		if c.Variant == "leader" || c.Variant == control {
			names, subject = []string{"control-1", "control-2"}, control
		}
		release := c.claim(subject)
		if release == nil {
			return
		}
		defer release()
		if c.Variant == "leader" && c.roles["control-1"].LeadingSince().After(c.roles["control-2"].LeadingSince()) {
			names = names[:1]
		} else if c.Variant == "leader" {
			names = names[1:]
		}
		defer c.begin(down, subject)()
		endStale := c.begin(stale, subject)
		defer endStale()
		if strings.HasPrefix(subject, "host") || strings.HasPrefix(subject, "prober") {
			defer c.begin(impaired, region)()
		}
		c.stopRoles(stop, names...)
		defer c.resumeRoles(names...)
		if c.Variant == "leader" { // the standby takes over
			c.sleep(min(c.Length, leaseTime))
			c.Length -= leaseTime
			endStale()
		}
		c.hold()
	}
}

// replaceProxy ends the agent of callerHost. Only a crash may fail requests.
func (c call) replaceProxy() {
	content, err := os.ReadFile(c.path(callerHost + "/host/" + callerHost + "/agent/lock"))
	c.check(err)
	signal := syscall.SIGTERM
	if c.Variant == "crash" {
		signal = syscall.SIGKILL
		c.begin(down, nodeProxy)()
	}
	if pid, err := strconv.Atoi(strings.TrimSpace(string(content))); err == nil {
		_ = syscall.Kill(pid, signal) // another fault may have ended it
	}
	c.hold()
}

// leaseTime is how long a standby waits for a silent leader.
const leaseTime = 8 * time.Second

func (c call) killDatabase() {
	if release := c.claim("database"); release != nil {
		defer release()
		defer c.begin(stale, control)()
		c.unlocked(func() { c.check(c.cluster.Database.Restart(func() { time.Sleep(c.Length) })) })
	}
}

// drop discards the packets of the connections that match nftables expressions, in both directions.
func (c call) drop(matches ...string) {
	table := fmt.Sprint("ip fault", c.now().Nanoseconds())
	rules := fmt.Sprintf("add table %s\nadd chain %[1]s input { type filter hook input priority 0; }\n", table)
	for _, match := range matches {
		rules += fmt.Sprintf("add rule %s input meta l4proto tcp %s drop\n", table, match)
	}
	c.exec(rules, "nft", "-f", "-")
	c.hold()
	c.exec("delete table "+table+"\n", "nft", "-f", "-")
}

func from(role string) string { return fmt.Sprintf("ct mark %d ", groupOf(role)) }

func to(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return "ct original proto-dst " + port
}

// partition separates a role from the control plane and the relays.
func (c call) partition() {
	defer c.begin(stale, c.Variant)()
	if hostZones[c.Variant] != "" {
		defer c.begin(impaired, region)()
	}
	var matches []string
	for _, p := range slices.Concat(c.cluster.Controls, c.cluster.Relays) {
		matches = append(matches, from(c.Variant)+to(p.Addr))
	}
	c.drop(matches...)
}

// loseMachine separates a host and its instances from everything else.
func (c call) loseMachine() {
	defer c.begin(sick, c.Variant)()
	defer c.begin(impaired, region)()
	c.drop(from(c.Variant), "ct original ip daddr "+hostAddress(c.Variant))
	c.conditions = append(c.conditions, &condition{instant(c.now()).plus(c.Length), backoff, c.Variant})
}

func (c call) blockProbes() {
	defer c.begin(impaired, append(c.Plan.services(), region)...)()
	const instances = "ct original ip daddr { 10.0.0.0/8, " + kubetest.PodCIDR + " }"
	c.drop(from("prober-a")+instances, from("prober-b")+instances)
}

func (c call) blockSource() {
	if c.kube != nil {
		defer c.begin(stale, source)()
		server, _ := url.Parse(c.kube.URL)
		c.drop(from("control-1")+to(server.Host), from("control-2")+to(server.Host))
	}
}

// wrongCheck gives every Kubernetes service, and the first deployed one, a check that cannot pass.
func (c call) wrongCheck() {
	names := slices.DeleteFunc(c.Plan.services(), func(name string) bool { return kindOf(name) != pods && name != serviceNames[0] })
	defer c.begin(impaired, names...)()
	set := func(contract string) {
		for _, name := range names {
			call{c.world, c.services[name], Step{Variant: contract}}.setContract()
		}
	}
	set("wrong")
	c.hold()
	set("strict")
}

// badHost makes the program exit whenever it is started on one host.
func (c call) badHost() {
	defer c.begin(impaired, region)()
	c.badHosts = append(c.badHosts, c.Variant)
	c.hold()
	c.badHosts = slices.DeleteFunc(c.badHosts, func(host string) bool { return host == c.Variant })
}

func (c call) fillDisk() {
	if hostZones[c.Variant] != "" {
		defer c.begin(impaired, region)()
	}
	file, err := os.CreateTemp(c.path(c.Variant), "filler")
	c.check(err)
	defer os.Remove(file.Name())
	defer file.Close()
	c.unlocked(func() {
		for chunk := make([]byte, 1<<20); err == nil; {
			_, err = file.Write(chunk)
		}
	})
	if !errors.Is(err, syscall.ENOSPC) {
		c.check(err)
	}
	c.hold()
}

// victim returns the process that answered the service's latest request, or nil.
func (c call) victim() *process {
	for _, r := range (inspection{c.world, c.service}).sample() {
		if r.by != nil && r.by.service == c.name && c.modes[r.by] != nil {
			c.logf("the victim is %s", r.by)
			return r.by
		}
	}
	return nil
}

func (w *world) setMode(mode string, processes ...*process) {
	for _, p := range processes {
		if set := w.modes[p]; set != nil {
			set(mode)
		}
	}
}

// sicken makes an instance fail or ignore requests, while it passes its checks.
func (c call) sicken() {
	if p := c.victim(); p != nil {
		defer c.begin(sick, p.id)()
		c.setMode(c.Variant, p)
		c.hold()
		c.setMode("healthy", p)
	}
}

func (c call) crash() {
	if p := c.victim(); p != nil {
		defer c.begin(sick, p.id)()
		c.setMode("crashed", p)
		c.hold()
	}
}

// failDependency makes every instance of a service fail its requests, including new ones.
func (c call) failDependency() {
	defer c.begin(sick, c.name)()
	c.setMode("grey", c.running(c.name)...)
	c.hold()
	c.setMode("healthy", c.running(c.name)...)
}

// reuseAddress replaces a pod that has died, and gives its address to another application.
func (c call) reuseAddress() {
	c.awaitAPIServer()
	old := c.pods[0]
	defer c.begin(sick, old.process.id)()
	c.setMode("crashed", old.process)
	old.SetReady(false)
	c.replacePod(0)
	c.sleep(addressReuseDelay)
	c.runAt(old.Address(), stranger, old.Zone)
}

// repairHosts does what an operator does after repairing hosts: it lets workloads use them again.
func (w *world) repairHosts() {
	for _, s := range w.services {
		for _, a := range s.status.GetAlerts() {
			if a.GetReason() == "HostUnhealthy" && len(w.followUps) == 0 {
				if !w.during(span{w.roundStart, forever}, 0, impaired, append(slices.Collect(maps.Keys(w.services)), region)...) {
					w.violate(RuleStatus, a.GetDetails()["workload"], "no host was bad, but: %s", a.GetMessage())
				}
				w.logf("repairing a host: %s", a.GetMessage())
				w.must("cluster", "hosts", "undrain", a.GetDetails()["host"])
				w.sleep(2 * time.Second)
				return
			}
		}
	}
}
