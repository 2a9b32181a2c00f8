//go:build slow

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestDeploy_WaitsForJoiningGateway(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{controlArgs: []string{"--min-ready", "500ms"}}) // deploys wait only briefly for a stalled gateway
	slow, joins := startProxy(t, p.api), startProxy(t, p.api)
	joins.setLatency(50 * time.Millisecond)
	at := func(r *proxy) gatewayOptions {
		return gatewayOptions{control: r.address, listen: porttest.Free(t), hostListen: porttest.Free(t)}
	}
	p.addGatewayAt("slow", at(slow), p.token("gateway"))
	token := p.token("gateway")
	p.deploy("hello")
	p.waitServing("hello", "hello-00001")

	d := p.start(p.deployArgs("hello", "--env", "A=b")...)
	d.waitFor("instances")
	slow.pause() // the gateway can send but not receive
	eventually(t, "the deploy reaches the routes step", func() bool { return p.status("hello").Deployment.Step == "routes" })
	joining := make(chan struct{})
	go func() {
		defer close(joining)
		p.control.waitFor("gateway=joins")
		joins.pause() // the gateway is registered but has no route table yet
		slow.resume()
	}()
	p.addGatewayAt("joins", at(joins), token)
	<-joining
	select {
	case <-d.done:
		t.Errorf("the deploy finished without waiting for the new gateway:\n%s", d.out)
	case <-time.After(1500 * time.Millisecond):
	}
	joins.resume()
	if err := d.wait(); err != nil || !strings.Contains(d.out.String(), "4 of 4 gateways") {
		t.Errorf("deploy returned %v, want acknowledgements from all four gateways:\n%s", err, d.out)
	}
	p.waitServing("hello", "hello-00002")
}
