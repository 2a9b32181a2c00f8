//go:build slow

package e2e

import (
	"encoding/json"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// addProber starts a prober process.
func (p *cluster) addProber(name, zone string) *member {
	token := p.token("prober")
	m := p.member(name, "prober is up", func() *exec.Cmd {
		return exec.Command(fairlead, "prober", "--name", name, "--zone", zone, "--data", p.data, "--control", p.api, "--pprof", "--ops", "127.0.0.1:0", "--token", token)
	})
	m.start()
	return m
}

// proberStatus is one line of `fairlead get probers`.
type proberStatus struct {
	Name, Zone                  string
	Connected, Expired, Suspect bool
	Targets, CrossZoneTargets   int
	Assignment                  string
}

func (w *fixture) probers() map[string]proberStatus {
	w.t.Helper()
	var all struct{ Probers []proberStatus }
	out := w.must("get", "probers", "-o", "json").stdout
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		w.t.Fatalf("cannot read probers: %v\n%s", err, out)
	}
	byName := map[string]proberStatus{}
	for _, s := range all.Probers {
		byName[s.Name] = s
	}
	return byName
}

// useProbesOnly sets a health contract that considers only probes.
func (w *fixture) useProbesOnly(service string) {
	w.t.Helper()
	cmd := exec.Command(fairlead, "set", service, "health=@-")
	cmd.Env, cmd.Stdin = w.env(), strings.NewReader("profile: {probe: true}\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		w.t.Fatalf("cannot set the contract: %v\n%s", err, out)
	}
}

func TestProbers_DetectFailuresAndFailSafe(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	probers := []*member{p.addProber("p-a1", "a"), p.addProber("p-a2", "a"), p.addProber("p-b1", "b")}
	p.deploy("plain", "--instances", "4")
	p.deploy("web", "--instances", "4", "--ready-path", "/")
	eligible := func(service string) (n int) {
		for _, s := range p.instances(service) {
			if s.Verdict == "eligible" {
				n++
			}
		}
		return n
	}
	eventually(t, "all instances are probed and eligible", func() bool {
		byName := p.probers()
		return byName["p-a1"].Targets == 4 && byName["p-a2"].Targets == 4 && byName["p-b1"].Targets == 4 && eligible("plain") == 4 && eligible("web") == 4
	})

	for service, wantCheck := range map[string]string{"plain": "using tcp", "web": "using http /"} {
		p.useProbesOnly(service)
		for _, i := range p.status(service).Instances {
			wantProbers := map[string]string{"a": "probed by p-a1, p-a2; every", "b": "probed by p-b1 (sole prober); every"}[i.Zone]
			eventually(t, "explain lists the probers of "+i.ID, func() bool {
				out := p.must("explain", service+"/"+i.ID).stdout
				return strings.Contains(out, wantProbers) && strings.Contains(out, wantCheck) && strings.Contains(out, "self-report: disabled in the health contract")
			})

		}
	}

	// Probe assignments survive a control-plane restart.
	before := p.probers()
	p.control.kill()
	p.control.start()
	eventually(t, "the probers reconnect", func() bool {
		byName := p.probers()
		return byName["p-a1"].Connected && byName["p-a2"].Connected && byName["p-b1"].Connected
	})

	for name, b := range p.probers() {
		if b.Assignment != before[name].Assignment || b.Targets != before[name].Targets {
			t.Errorf("prober %s changed from %+v to %+v", name, before[name], b)
		}
	}
	p.breakOnePerZone("web", syscall.SIGSTOP, "failing-probes", "timed out")
	if n := eligible("web"); n != 2 {
		t.Errorf("%d instances are eligible, want 2", n)
	}

	probers[1].signal(syscall.SIGSTOP)
	eventually(t, "the suspended prober expires", func() bool { return p.probers()["p-a2"].Expired })
	if out := p.must("cluster", "info").stdout; !strings.Contains(out, "Prober p-a2 in zone a has been unreachable") {
		t.Errorf("no alert names the unreachable prober:\n%s", out)
	}
	probers[0].kill()
	eventually(t, "the prober in zone b takes over all targets", func() bool {
		b := p.probers()["p-b1"]
		return b.Targets == 8 && b.CrossZoneTargets == 4
	})

	probers[2].kill()
	eventually(t, "an alert reports that all probers are unreachable", func() bool {
		return strings.Contains(p.must("cluster", "info").stdout, "No prober is reachable (p-a1, p-a2, p-b1). Health is unknown for 6 of 8 instances")
	})

	if out := p.must("discovery", "history", "plain").stdout; strings.Contains(out, "  ineligible  ") {
		t.Errorf("an instance was ejected because the probers failed:\n%s", out)
	}

	probers[1].signal(syscall.SIGCONT)
	probers[0].start()
	eventually(t, "the recovered probers take over all targets", func() bool {
		byName := p.probers()
		return byName["p-a1"].Targets == 8 && byName["p-a2"].Targets == 8 && eligible("plain") == 4 && eligible("web") == 2
	})

	if out := p.must("get", "probers").stdout; !strings.Contains(out, "p-b1 is unreachable") {
		t.Errorf("p-b1 is not listed as unreachable:\n%s", out)
	}
	p.breakOnePerZone("plain", syscall.SIGUSR2, "probe-connection-refused", "refused")
}

// breakOnePerZone signals one instance in each zone, waits until rule ejects it, and checks that
// explain shows the probe result.
func (p *cluster) breakOnePerZone(service string, sig syscall.Signal, rule, wantResult string) {
	p.t.Helper()
	eventually(p.t, "both hosts have reported their instances", func() bool {
		return len(p.liveOn(service, "h1")) == 2 && len(p.liveOn(service, "h2")) == 2
	})
	broken := map[string]string{} // instance ID by zone
	for _, i := range p.status(service).Instances {
		if broken[i.Zone] != "" {
			continue
		}
		broken[i.Zone] = i.ID
		if err := syscall.Kill(i.Pid, sig); err != nil {
			p.t.Fatal(err)
		}
	}
	for _, id := range broken {
		eventually(p.t, service+"/"+id+" is ejected by rule "+rule, func() bool {
			s := p.instances(service)[id]
			return s.Verdict == "ineligible" && s.Rule == rule
		})

		if out := p.must("explain", service+"/"+id).stdout; !regexp.MustCompile(`last probe from \S+ ` + wantResult + ` \d+ s ago`).MatchString(out) {
			p.t.Errorf("explain lacks the probe result:\n%s", out)
		}
	}
}
