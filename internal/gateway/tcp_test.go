package gateway

import (
	"net"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

func TestTunnels_EndOnlyAfterTheirInstanceHasDrained(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	instance := func(address string, weight int) view.Endpoint { return view.Endpoint{Address: address, Weight: weight} }
	own, other := instance("10.0.0.1:5432", view.FullWeight), instance("10.0.0.2:5432", view.FullWeight)
	unhealthy := instance(own.Address, 0)
	for name, c := range map[string]struct {
		view     view.Service
		idle     time.Duration
		wantOpen bool
	}{
		"idle for an hour":           {view.Service{Endpoints: []view.Endpoint{own}}, time.Hour, true},
		"draining":                   {view.Service{Endpoints: []view.Endpoint{other}}, 29 * time.Second, true},
		"drained":                    {view.Service{Endpoints: []view.Endpoint{other}}, 30 * time.Second, false},
		"ejected":                    {view.Service{Endpoints: []view.Endpoint{unhealthy, other}}, time.Minute, false},
		"unhealthy without a choice": {view.Service{Endpoints: []view.Endpoint{unhealthy}}, time.Hour, true},
		"deleted":                    {view.Service{Deleted: true}, 0, false},
	} {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		var ts tunnels
		start := time.Now()
		ts.add(tunnelKey{"db", own.Address}, &tcpTunnel{client: conn, server: conn})
		ts.drain(func(string) *view.Service { return &view.Service{Endpoints: []view.Endpoint{own}} }, start)
		ts.drain(func(string) *view.Service { return &c.view }, start.Add(c.idle))
		if open := conn.Close() == nil; open != c.wantOpen {
			t.Errorf("%s: open = %t", name, open)
		}
	}
}
