package upstream

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestPool_DrainExpiresIdleHTTP2Connections(t *testing.T) {
	s := httptest.NewUnstartedServer(http.NotFoundHandler())
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	p := NewPool(s.Listener.Addr().String())
	t.Cleanup(func() { <-p.Close() })
	c, err := p.acquireHTTP2(t.Context(), connectTimeout)
	if err != nil {
		t.Fatal(err)
	}
	wantOpen := func(state string, want int) {
		t.Helper()
		c.lastUsed = time.Now().Add(-MaxIdle)
		p.CloseExpired()
		p.mu.Lock()
		defer p.mu.Unlock()
		if len(p.open) != want {
			t.Errorf("%s: %d connections are open, want %d", state, len(p.open), want)
		}
	}
	p.release(c)
	wantOpen("idle", 1)
	if c, err = p.acquireHTTP2(t.Context(), connectTimeout); err != nil {
		t.Fatal(err)
	}
	p.Drain()
	wantOpen("draining and busy", 1)
	p.release(c)
	wantOpen("draining and idle", 0)
}
