package gateway_test

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestTCPPort_IsRetriedAndEndsAtDrainTimeout(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.AllowTCPPort, c.Drain = func(int) bool { return true }, 50*time.Millisecond })
	address := porttest.Free(t)
	taken, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "db", Revision: "db-00001", Address: r.rawBackend(func(c net.Conn) {
		_, _ = io.Copy(c, io.MultiReader(strings.NewReader("!"), c))
	})}, 1)
	db := route("db", 1)
	db.TCP.Number = int(netip.MustParseAddrPort(address).Port())
	r.tables.publish(1, db)
	h.synced()
	if r.g.TCPPorts()["db"].Error == "" {
		t.Error("a port that is in use has no error")
	}
	taken.Close()
	r.awaitMetric(1, "fairlead_gateway_tcp_listening")
	var c net.Conn
	for range 2 { // an open connection holds no credit
		if c, err = net.Dial("tcp", address); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	r.stop()
	if _, err := io.ReadAll(c); err == nil {
		t.Error("the connection was not reset")
	}
}
