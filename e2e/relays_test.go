//go:build slow

package e2e

import (
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func (f *smallCluster) startRelay(name, address string, args ...string) *process {
	f.t.Helper()
	p := f.start(append([]string{"relay", "--name", name, "--data", filepath.Join(f.data, "relays"), "--control", f.api, "--listen", address, "--pprof", "--ops", "127.0.0.1:0"}, args...)...)
	p.waitFor("relay is up")
	return p
}

// assertCacheAges checks that the gateway reports route and view ages that cover the control-plane
// outage.
func (f *smallCluster) assertCacheAges(start, killed time.Time) {
	f.t.Helper()
	ops := regexp.MustCompile(`ops (http://[0-9.:]+)/`).FindStringSubmatch(f.gw.waitFor("gateway is up"))[1]
	// The reported age lags by the time that messages take to arrive, so wait for it. An age that
	// a relay's heartbeats reset would never reach three seconds.
	minAge := max(time.Since(killed).Seconds(), 3)
	for _, cache := range []string{"table", "views"} {
		metric := regexp.MustCompile(`(?m)^fairlead_gateway_` + cache + `_age_seconds (.*)$`)
		var age float64
		eventually(f.t, "the age of the "+cache+" covers the outage", func() bool {
			text, _ := fetch(ops + "/metrics")
			if m := metric.FindStringSubmatch(text); m != nil {
				age, _ = strconv.ParseFloat(m[1], 64)
			}
			return age >= minAge
		})
		if age > time.Since(start).Seconds() {
			f.t.Errorf("the age of the %s is %v s, longer than the test has run", cache, age)
		}
	}
	text, err := fetch(ops + "/readyz")
	if err != nil || !strings.Contains(text, "routes of gateway gw: ok, but the control plane is unreachable: routes last confirmed ") {
		f.t.Errorf("/readyz does not report the outage (error: %v): %q", err, text)
	}
}

func TestRelay_OutageFailsNoRequest(t *testing.T) {
	t.Parallel()
	start := time.Now()
	f := newSmallCluster(t)
	at := porttest.Free(t)
	r := f.startRelay("r-1", at, "--token", f.token("relay"))
	identity := filepath.Join(f.data, "caller")
	f.must("identity", "caller", "batch", "--out", identity)
	f.must("deploy", "hello", "--instances", "3", "--", testapp)
	c := f.startCaller("hello", filepath.Join(f.data, "state"), identity)
	c.waitFor("first 200 OK")
	eventually(t, "the client is connected to the relay", func() bool {
		return regexp.MustCompile(`caller/batch\S* via r-1`).MatchString(f.run("discovery", "clients", "hello").stdout)
	})

	l := f.startLoad("hello", "/", 4)
	l.waitMore(100)
	c.waitMore(100)

	f.control.kill()
	killed := time.Now()
	l.waitMore(200)
	c.waitMore(200)
	// A relay that restarts during the outage serves its persisted views.
	r.kill()
	c.waitMore(100)
	r = f.startRelay("r-1", at)
	c.waitMore(100)
	f.assertCacheAges(start, killed)
	r.kill()
	l.waitMore(200)
	c.waitMore(200)
	f.assertCacheAges(start, killed)
	l.finish()
	downtime := time.Since(killed)
	c.finish()
	line := c.waitFor("last contact ")
	if age, err := time.ParseDuration(regexp.MustCompile(`last contact (\S+) ago`).FindStringSubmatch(line)[1]); err != nil || age < downtime {
		t.Errorf("the control plane has been down for %s, but the client reports %q", downtime, line)
	}
}

func TestRelay_ShutdownRedirectsClients(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	relays := map[string]*process{}
	for _, name := range []string{"r-1", "r-2"} {
		relays[name] = f.startRelay(name, porttest.Free(t), "--token", f.token("relay"))
	}
	identity := filepath.Join(f.data, "caller")
	f.must("identity", "caller", "batch", "--out", identity)
	f.must("deploy", "hello", "--", testapp)
	c := f.startCaller("hello", filepath.Join(f.data, "state"), identity)
	c.waitFor("first 200 OK")
	via := func() string {
		m := regexp.MustCompile(`caller/batch\S* via (\S+)`).FindStringSubmatch(f.run("discovery", "clients", "hello").stdout)
		return strings.Join(m, " ")
	}
	eventually(t, "the client is connected to a relay", func() bool { return via() != "" })
	first, other := "r-1", "r-2"
	if strings.HasSuffix(via(), "r-2") {
		first, other = other, first
	}
	relays[first].signal(syscall.SIGTERM)
	if err := relays[first].wait(); err != nil {
		t.Errorf("the relay exited with %v", err)
	}
	eventually(t, "the client moves to the other relay", func() bool { return strings.HasSuffix(via(), other) })
	c.waitMore(100)
	c.finish()
}
