package gateway_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func (h *fakeHost) handOver(id string) {
	h.send(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Terminating{Terminating: &pb.InstanceTerminating{Instance: id, Handover: true}}})
}

func TestHandover_EndsStreamsButLetsRequestsFinish(t *testing.T) {
	t.Parallel()
	r, finish := newFixture(t), make(chan struct{})
	h := r.serve("hello", 3, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		switch q.URL.Path {
		case "/socket":
			webSocketEcho(w, q)
		case "/events":
			w.Header().Set("Content-Type", "text/event-stream")
			http.NewResponseController(w).Flush()
			<-q.Context().Done()
		default:
			http.NewResponseController(w).Flush()
			<-finish
			fmt.Fprint(w, "complete")
		}
	}))
	socket, events, download := dialSocket(t, r), r.open("/events"), r.open("/download")
	defer socket.CloseNow()
	defer events.Body.Close()
	defer download.Body.Close()
	h.handOver("hello-a")
	if _, _, err := socket.Read(t.Context()); err == nil {
		t.Error("the WebSocket got a message")
	}
	if _, err := io.ReadAll(events.Body); err == nil {
		t.Error("the event stream appears to be complete")
	}
	close(finish)
	if body, err := io.ReadAll(download.Body); string(body) != "complete" || err != nil {
		t.Errorf("the request got %q, %v", body, err)
	}
}

func TestHandover_EndsTCPConnections(t *testing.T) {
	t.Parallel()
	r, address := newFixture(t, func(c *gateway.Config) { c.AllowTCPPort = func(int) bool { return true } }), porttest.Free(t)
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "db", Revision: "db-00001", Address: r.rawBackend(func(c net.Conn) {
		_, _ = io.Copy(c, io.MultiReader(strings.NewReader("!"), c))
	})}, 1)
	db := route("db", 1)
	db.TCP.Number = int(netip.MustParseAddrPort(address).Port())
	r.tables.publish(1, db)
	h.synced()
	r.awaitMetric(1, "fairlead_gateway_tcp_listening")
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	h.handOver("a")
	if _, err := io.ReadAll(c); err == nil {
		t.Error("the connection was not reset")
	}
}
