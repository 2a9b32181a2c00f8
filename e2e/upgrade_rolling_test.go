//go:build slow

package e2e

import (
	"cmp"
	"flag"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

var previousRelease = flag.String("previous-release", "", "absolute path of the binary to upgrade from (default: the binary under test)")

// rollingUpgrade is a cluster whose members change from the previous release to the binary under test.
type rollingUpgrade struct {
	*haCluster
	previous string
	callers  map[string]*caller // by service
}

// The services are a plain one, one with mutual TLS, one with a canary, and one that calls the first two by name.
func TestUpgrade_RollingRestartUnderLoad(t *testing.T) {
	t.Parallel()
	previous := cmp.Or(*previousRelease, fairlead)
	u := &rollingUpgrade{haCluster: newHAClusterOf(t, previous), previous: previous}
	u.mustWithPrevious(u.deployArgs("web", "--instances", "2")...)
	u.mustWithPrevious(u.deployArgs("secure", "--instances", "2", "--mtls")...)
	u.mustWithPrevious(u.deployArgs("canary", "--instances", "2")...)
	u.mustWithPrevious(append(u.deployArgs("front"), "-forward")...)
	u.callers = map[string]*caller{
		"web":    u.call("web", 1, rev1("web")),
		"secure": u.call("secure", 1, rev1("secure")),
		"canary": u.call("canary", 2, rev1("canary"), rev2("canary")),
	}
	front := u.status("front").Instances[0].Address
	byName := []*load{route{front, "web"}.startLoad(t), route{front, "secure"}.startLoad(t)}
	u.mustWithPrevious(strings.Fields("deploy canary --env V=2 --canary 25,50 --pause-at 25 --step-duration 5s --min-requests 20")...)
	u.checkCanary()
	before := u.pids("web", "secure", "canary", "front")

	// The first machine runs a replica, a gateway and a host, which become newer than the leader.
	u.replace(u.b.member, syscall.SIGTERM)
	u.replace(u.gateways[0], syscall.SIGTERM)
	u.replace(u.hosts[0], syscall.SIGUSR2)
	u.statusVia(u.b, "web")
	u.awaitConnections()
	u.mustWithPrevious(u.deployArgs("under-old-leader", "--instances", "2")...)
	u.replace(u.a.member, syscall.SIGTERM)
	u.awaitConnections()
	u.mustWithPrevious(u.deployArgs("under-new-leader", "--instances", "2")...)
	u.replace(u.gateways[1], syscall.SIGTERM)
	u.replace(u.hosts[1], syscall.SIGUSR2)
	u.awaitConnections()

	eventually(t, "the new hosts report the original processes", func() bool {
		return slices.Equal(u.pids("web", "secure", "canary", "front"), before)
	})
	if len(before) < 8 || slices.ContainsFunc(before, func(pid int) bool { return !alive(pid) }) {
		t.Fatalf("the processes %v did not survive", before)
	}
	u.checkCanary()
	u.must("promote", "canary")
	u.waitServing("canary", rev2("canary"))
	u.callers["canary"].expect(rev2("canary"))

	// The new hosts start these instances, which the previous release's then call by name.
	u.must("restart", "web")
	u.must("restart", "secure")
	if out := u.must("logs", "web", "--grep", "testapp 1 starting").stdout; strings.Count(out, "starting") != 4 {
		t.Errorf("the logs lack the start of two adopted and two new instances:\n%s", out)
	}
	for _, l := range byName {
		l.waitMore(20)
		l.finish()
	}
	u.finishCallers()
	for _, service := range []string{"canary", "front"} { // through the previous release's shims
		u.must("delete", service)
	}
	eventually(t, "the adopted instances stop", func() bool { return !slices.ContainsFunc(before, alive) })
}

// mustWithPrevious runs a command with the previous release's CLI.
func (u *rollingUpgrade) mustWithPrevious(args ...string) {
	u.t.Helper()
	p := u.startCommand(exec.Command(u.previous, args...))
	if err := p.wait(); err != nil {
		u.t.Fatalf("fairlead %s: %v\n%s", strings.Join(args, " "), err, p.out)
	}
}

// replace restarts a member with the binary under test. As behind a load balancer, a gateway first stops getting requests.
func (u *rollingUpgrade) replace(m *member, stop syscall.Signal) {
	u.t.Helper()
	u.markDown(m.name)
	u.awaitRequests()
	m.signal(stop)
	if err := m.wait(); err != nil {
		u.t.Fatalf("%s did not stop cleanly: %v", m.name, err)
	}
	m.binary = fairlead
	m.start()
	u.awaitRequests()
}

func (u *rollingUpgrade) awaitRequests() {
	u.t.Helper()
	for _, c := range u.callers {
		c.waitMore(10)
	}
}

func (u *rollingUpgrade) awaitConnections() {
	u.t.Helper()
	eventually(u.t, "all hosts and gateways are connected to the leader", func() bool {
		return strings.Count(u.run("get", "hosts").stdout+u.run("get", "gateways").stdout, " yes ") == len(u.hosts)+len(u.gateways)
	})
}

func (u *rollingUpgrade) pids(services ...string) (all []int) {
	for _, service := range services {
		for _, i := range u.status(service).Instances {
			all = append(all, i.Pid)
		}
	}
	slices.Sort(all)
	return all
}

// checkCanary waits until the canary has passed its first step, and checks that it still has that share.
func (u *rollingUpgrade) checkCanary() {
	u.t.Helper()
	eventually(u.t, "the canary awaits its promotion", func() bool {
		return query[pb.GetStatusResponse](u.fixture, "status", "canary").GetRollout().GetReasonCode() == "AwaitingPromotion"
	})
	shares := u.status("canary").Routes.Traffic
	if !slices.ContainsFunc(shares, func(s traffic) bool { return s.Revision == rev2("canary") && s.Percent == 25 }) {
		u.t.Fatalf("the routes are %+v, want 25%% for the canary", shares)
	}
}

// finishCallers allows no failure at all, not even of a request to a gateway that was about to stop.
func (u *rollingUpgrade) finishCallers() {
	u.t.Helper()
	u.awaitRequests()
	for service, c := range u.callers {
		u.t.Logf("%s: responses by revision: %v", service, c.finish())
		if n := c.found.interrupted; n > 0 {
			u.t.Errorf("%s: %d requests were interrupted", service, n)
		}
	}
}
