//go:build slow

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestAGatewayThatJoinsWhileTheRoutesAreWaitedForIsWaitedForToo(t *testing.T) {
	t.Parallel()
	p := newPlant(t, plantOptions{controlArgs: []string{"--min-ready", "500ms"}}) // a gateway that hears nothing is not waited for long
	slow, joins := startRelay(t, p.api), startRelay(t, p.api)
	joins.delay(50 * time.Millisecond)
	at := func(r *relay) place {
		return place{control: r.address, listen: porttest.Free(t), poll: porttest.Free(t)}
	}
	p.addGatewayAt("slow", at(slow), p.token("gateway"))
	token := p.token("gateway")
	p.deploy("hello")
	p.agree("hello", "hello-00001")

	d := p.start(p.deployArgs("hello", "--env", "A=b")...)
	d.waitFor("instances")
	slow.hold() // it is heard, and hears nothing
	eventually(t, "the routes are waited for", func() bool { return p.status("hello").Deployment.Step == "routes" })
	joining := make(chan struct{})
	go func() {
		defer close(joining)
		p.control.waitFor("gateway=joins")
		joins.hold() // it is known from now on, and has no table yet
		slow.release()
	}()
	p.addGatewayAt("joins", at(joins), token)
	<-joining
	select {
	case <-d.done:
		t.Errorf("the deploy has ended without the gateway that joined:\n%s", d.out)
	case <-time.After(1500 * time.Millisecond):
	}
	joins.release()
	if err := d.wait(); err != nil || !strings.Contains(d.out.String(), "4 of 4 gateways") {
		t.Errorf("%v, expected the routes to be acknowledged by all four:\n%s", err, d.out)
	}
	p.agree("hello", "hello-00002")
}
