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

// startRelay runs a relay of the fleet's.
func (f *fleet) startRelay(name, address string, args ...string) *process {
	f.t.Helper()
	p := f.start(append([]string{"relay", "--name", name, "--data", filepath.Join(f.data, "relays"), "--control", f.api, "--listen", address, "--ops", "127.0.0.1:0"}, args...)...)
	p.waitFor("relay is up")
	return p
}

// tellsAges looks whether the gateway says that what it routes by is as old as
// control is away.
func (f *fleet) tellsAges(began, killed time.Time) {
	f.t.Helper()
	ops := regexp.MustCompile(`ops (http://[0-9.:]+)/`).FindStringSubmatch(f.gw.waitFor("gateway is up"))[1]
	// The reported age lags by the time that messages take to arrive, so wait for it. An age that
	// a relay's heartbeats reset would never reach three seconds.
	least := max(time.Since(killed).Seconds(), 3)
	for _, what := range []string{"table", "views"} {
		metric := regexp.MustCompile(`(?m)^fairlead_gateway_` + what + `_age_seconds (.*)$`)
		var age float64
		eventually(f.t, "the age of the "+what+" covers the outage", func() bool {
			text, _ := fetch(ops + "/metrics")
			if m := metric.FindStringSubmatch(text); m != nil {
				age, _ = strconv.ParseFloat(m[1], 64)
			}
			return age >= least
		})
		if age > time.Since(began).Seconds() {
			f.t.Errorf("the age of the %s is %v s, longer than the test has run", what, age)
		}
	}
	text, err := fetch(ops + "/readyz")
	if err != nil || !strings.Contains(text, "routes of gateway gw: ok, though no control is heard: the route table was confirmed ") {
		f.t.Errorf("%v: it says %q", err, text)
	}
}

func TestControlAndRelayKilledForGoodUnderLoadCostNotOneRequest(t *testing.T) {
	t.Parallel()
	began := time.Now()
	f := newFleet(t)
	at := porttest.Free(t)
	r := f.startRelay("r-1", at, "--token", f.token("relay"))
	identity := filepath.Join(f.data, "caller")
	f.must("identity", "caller", "batch", "--out", identity)
	f.must("deploy", "hello", "--instances", "3", "--", testapp)
	c := f.startCaller("hello", filepath.Join(f.data, "state"), identity)
	c.waitFor("first 200 OK")
	eventually(t, "the caller is at the relay", func() bool {
		return regexp.MustCompile(`caller/batch\S* via r-1`).MatchString(f.run("clients", "list", "hello").stdout)
	})

	l := f.startLoad("hello", "/", 4)
	l.more(100)
	c.more(100)

	f.control.kill()
	killed := time.Now()
	l.more(200)
	c.more(200)
	// A relay that starts anew in the outage serves from its disk.
	r.kill()
	c.more(100)
	r = f.startRelay("r-1", at)
	c.more(100)
	f.tellsAges(began, killed)
	r.kill()
	l.more(200)
	c.more(200)
	f.tellsAges(began, killed)
	l.end()
	away := time.Since(killed)
	c.end()
	line := c.waitFor("last contact ")
	if age, err := time.ParseDuration(regexp.MustCompile(`last contact (\S+) ago`).FindStringSubmatch(line)[1]); err != nil || age < away {
		t.Errorf("control is away for %s, and the caller says %q", away, line)
	}
}

func TestARelayThatIsToldToEndSendsItsCallersToAnother(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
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
		m := regexp.MustCompile(`caller/batch\S* via (\S+)`).FindStringSubmatch(f.run("clients", "list", "hello").stdout)
		return strings.Join(m, " ")
	}
	eventually(t, "the caller is at a relay", func() bool { return via() != "" })
	first, other := "r-1", "r-2"
	if strings.HasSuffix(via(), "r-2") {
		first, other = other, first
	}
	relays[first].signal(syscall.SIGTERM)
	if err := relays[first].wait(); err != nil {
		t.Errorf("the relay ended by %v", err)
	}
	eventually(t, "the caller is at the other", func() bool { return strings.HasSuffix(via(), other) })
	c.more(100)
	c.end()
}
