package gateway

import (
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestTunnel_HalfClosedLastsWhileDataFlows(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit, messages = time.Minute, 100
		near, far := net.Pipe()
		go func() {
			for range messages {
				time.Sleep(limit - time.Second)
				_, _ = io.WriteString(far, "x")
			}
		}()
		var received strings.Builder
		start := time.Now()
		tunnel(&received, strings.NewReader(""), near, limit, func() { near.Close() })
		if want := messages*(limit-time.Second) + limit; received.Len() != messages || time.Since(start) != want {
			t.Errorf("received %d bytes in %s, want %d in %s", received.Len(), time.Since(start), messages, want)
		}
	})
}
