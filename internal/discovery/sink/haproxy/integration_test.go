//go:build integration

package haproxy

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink/sinktest"
	"github.com/fairlead-platform/fairlead/internal/testutil/haproxytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestConformance_HAProxy(t *testing.T) {
	t.Run("dynamic servers", func(t *testing.T) { conform(t, haproxytest.Start(t)) })
	t.Run("too few slots", func(t *testing.T) { conform(t, haproxytest.Start(t, slots(sink.NewOwner("east", "lb"), 2))) })
}

// slots returns the line that the documentation recommends.
func slots(owner sink.Owner, n int) string {
	return fmt.Sprintf("server-template %sslot %d unset.invalid:1 init-addr last,0.0.0.0 disabled", owner, n)
}

func conform(t *testing.T, h *haproxytest.HAProxy) {
	sinktest.Run(t, "127.0.0.", sinktest.Destination{
		Open: func(o sink.Owner, _ sink.Ledger) sink.Driver {
			return &Driver{Address: "unix:" + h.Socket, Backend: haproxytest.Backend, Owner: o}
		},
		Addresses: h.Servers,
		Break: func() (remote.Reason, func()) {
			rename(t, h.Socket, h.Socket+".moved")
			return remote.Unreachable, func() { rename(t, h.Socket+".moved", h.Socket) }
		},
	})
}

func TestDriver_DrainsAndRepairs(t *testing.T) {
	h, leader := haproxytest.Start(t), sinktest.NewLeader()
	arrived, release := make(chan struct{}), make(chan struct{})
	slow := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		close(arrived)
		select {
		case <-release:
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(slow.Close)
	other := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(other.Close)
	old, replacement := slow.Listener.Addr().String(), other.Listener.Addr().String()
	await := func(want ...string) {
		t.Helper()
		sinktest.Eventually(t, func() string {
			if got := h.Servers(); !slices.Equal(got, want) {
				return fmt.Sprintf("servers = %v, want %v", got, want)
			}
			return ""
		})
	}
	driver := &Driver{Address: h.API, Backend: haproxytest.Backend, ServerOptions: "check inter 1s", Owner: "test-"}
	leader.Start(t, driver, sink.Config{Delay: time.Hour, Interval: 100 * time.Millisecond})
	leader.Publish(sinktest.View(old))
	await(old)

	status := make(chan int, 1)
	go func() {
		defer close(status)
		if resp, err := http.Get("http://" + h.Frontend); err == nil {
			resp.Body.Close()
			status <- resp.StatusCode
		}
	}()
	<-arrived
	leader.Publish(sinktest.View(replacement))
	await(replacement)
	time.Sleep(300 * time.Millisecond) // a chance to acknowledge too early
	if leader.MayStop(old) {
		t.Error("the instance may stop while it has a request")
	}
	close(release)
	if got := <-status; got != http.StatusOK {
		t.Errorf("the request in flight got status %d", got)
	}
	sinktest.Eventually(t, func() string {
		if servers := h.Command("show servers state"); !leader.MayStop(old) || strings.Contains(servers, strings.Replace(old, ":", "-", 1)) {
			return "the drained server is not acknowledged and deleted:\n" + servers
		}
		return ""
	})

	server := "set server web/test-" + strings.Replace(replacement, ":", "-", 1)
	for _, disturb := range []func(){
		func() { h.Command(server + " state maint") },
		func() { h.Command(server + " addr 127.0.0.9") },
		h.Reload,
		func() { h.Kill(); h.Reload() },
	} {
		disturb()
		await(replacement)
	}
}

func TestDriver_KeepsTheLastServerThatPassesItsCheck(t *testing.T) {
	h, leader := haproxytest.Start(t), sinktest.NewLeader()
	working := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(working.Close)
	old, closed := netip.MustParseAddrPort(working.Listener.Addr().String()), netip.MustParseAddrPort(porttest.Free(t))
	driver := func() *Driver {
		return &Driver{Address: h.API, Backend: haproxytest.Backend, ServerOptions: "check inter 1s", Owner: "test-"}
	}
	await := func(address netip.AddrPort, want sink.EntryState) {
		t.Helper()
		sinktest.Eventually(t, func() string {
			if s, err := driver().Read(t.Context()); err != nil || s.Entries[address].State != want {
				return fmt.Sprint("the servers are ", s.Entries, err)
			}
			return ""
		})
	}
	leader.Start(t, driver(), sink.Config{Delay: time.Second, Interval: 100 * time.Millisecond})
	leader.Publish(sinktest.View(old.String()))
	await(old, sink.Active)

	leader.Publish(sinktest.View(closed.String()))
	await(closed, sink.Unhealthy)
	time.Sleep(time.Second) // the delay passes
	resp, err := http.Get("http://" + h.Frontend)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusNotFound {
		t.Errorf("got status %d, want the working server's 404", resp.StatusCode)
	}
}

func TestDriver_SlotsSurviveReloads(t *testing.T) {
	h := haproxytest.Start(t, slots("test-", 1)+" check", "http-reuse always")
	d := &Driver{Address: "unix:" + h.Socket, Backend: haproxytest.Backend, Owner: "test-"}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, status := range []int{http.StatusCreated, http.StatusAccepted} { // the second takes over the first one's slot
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
		t.Cleanup(server.Close)
		address := netip.MustParseAddrPort(server.Listener.Addr().String())
		if err := d.Put(t.Context(), []sink.Entry{{Address: address, Weight: 7}}); err != nil {
			t.Fatal(err)
		}
		for reloads := range 3 {
			if reloads > 0 {
				h.Reload()
			}
			resp, err := client.Get("http://" + h.Frontend)
			if err != nil || resp.StatusCode != status {
				t.Fatalf("after %d reloads, the response is %v, %v; want status %d", reloads, resp, err, status)
			}
			resp.Body.Close()
		}
		sinktest.Eventually(t, func() string {
			s, err := d.Read(t.Context())
			if e, listed := s.Entries[address]; listed {
				return fmt.Sprint("the entry remains: ", e, d.Remove(t.Context(), []sink.Entry{e}))
			} else if err != nil {
				return err.Error()
			}
			return ""
		})
	}
}

func TestDriver_Errors(t *testing.T) {
	h := haproxytest.Start(t)
	for want, d := range map[remote.Reason]*Driver{
		remote.PermissionDenied: {Address: h.OperatorAPI, Backend: haproxytest.Backend},
		remote.NotFound:         {Address: h.API, Backend: "missing"},
		remote.Misconfigured:    {Address: h.API, Backend: haproxytest.Backend, ServerOptions: "nonsense"},
		remote.Unreachable:      {Address: h.Frontend, Backend: haproxytest.Backend},
	} {
		_, err := d.Read(t.Context())
		if err == nil {
			err = d.Put(t.Context(), []sink.Entry{{Address: address, Weight: 1}})
		}
		if got, _ := remote.Describe(err); err == nil || got != want {
			t.Errorf("got %v (%s), want %s", err, got, want)
		}
	}
}

func rename(t *testing.T, from, to string) {
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
}
