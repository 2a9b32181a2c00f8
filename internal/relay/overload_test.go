package relay

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

func TestInbox_FloodPausesOnlyItsSenders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAggregator(slog.New(slog.DiscardHandler))
		a.catalog.set("s", &view.Service{Name: "s", Endpoints: []view.Endpoint{{ID: "i"}}})
		a.mu.Lock() // no stream may wait for the merger
		for _, size := range []int{1, 1 << 20, 1 << 20, 1 << 20, 1 << 16, 1 << 16} {
			flood, malformed := a.newReceiver("caller/flood"), make([]byte, size)
			for n, start := 0, time.Now(); time.Since(start) == 0; n++ {
				if flood(malformed); n > inboxBytes/minReportBytes {
					t.Fatalf("a stream sent %d reports of %d bytes without a pause", n, size)
				}
			}
		}
		start := time.Now()
		report, _ := proto.Marshal(&pb.ReportOutcomesRequest{Sequence: 1, Rows: []*pb.InstanceOutcomes{{Instance: "i", Failed: 1}}})
		a.newReceiver("caller/honest")(report)
		if held := len(a.inbox.waiting.data); held > inboxBytes || time.Since(start) > 0 {
			t.Errorf("%d bytes are waiting, and another stream paused for %s", held, time.Since(start))
		}
		a.mu.Unlock()
		if got := received(t, a.flush())["s"]; got == nil || got.Reports != 1 || a.discarded.Counts()[outcome.OutOfRange] == 0 {
			t.Errorf("forwarded %+v and discarded %v, want only the valid report", got, a.discarded.Counts())
		}
	})
}

// slowHandshake reads a byte, and then computes for a millisecond.
type slowHandshake struct {
	credentials.TransportCredentials
	computing, overlaps atomic.Int32
}

func (h *slowHandshake) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	_, err := conn.Read(make([]byte, 1))
	if err == nil {
		h.overlaps.Add(h.computing.Add(1) - 1)
		time.Sleep(time.Millisecond)
		h.computing.Add(-1)
	}
	return conn, nil, err
}

type otherPeer struct{ net.Conn }

func (otherPeer) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestPaceHandshakes_BoundsAStorm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const silent, excess = 5, 10
		inner := &slowHandshake{}
		creds := &pacedCredentials{TransportCredentials: inner, turns: make(chan struct{}, 1), bySource: map[netip.Prefix]int{}}
		var completed, refused atomic.Int32
		for i := range silent + 1 + maxWaitingHandshakes + excess + 1 {
			client, server := net.Pipe()
			if i == silent+1+maxWaitingHandshakes+excess { // the last is from another machine
				server = otherPeer{server}
			}
			defer client.Close()
			go func() {
				if _, _, err := creds.ServerHandshake(server); err == nil {
					completed.Add(1)
				} else if errors.Is(err, errTooManyHandshakes) {
					refused.Add(1)
				}
			}()
			if i >= silent {
				_, _ = client.Write([]byte{1})
			}
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		if completed.Load() != 2+maxWaitingHandshakes || refused.Load() != excess || inner.overlaps.Load() > 0 {
			t.Errorf("%d handshakes completed, %d were refused and %d overlapped", completed.Load(), refused.Load(), inner.overlaps.Load())
		}
	})
}
