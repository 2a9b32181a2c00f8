//go:build slow

package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// All roles run in one process, so they all run out of file descriptors.
func TestUp_RecoversFromFileDescriptorExhaustion(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up()
	w.must("deploy", "hello", "--", testapp)
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", up.cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	limit := uint64(len(open) + 10)
	if err := unix.Prlimit(up.cmd.Process.Pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: limit}, nil); err != nil {
		t.Fatal(err)
	}
	var idle []net.Conn
	hangUp := func() {
		for _, c := range idle {
			c.Close()
		}
	}
	defer hangUp()
	for range 40 {
		c, err := net.Dial("tcp", w.gateway) // succeeds through the listen backlog
		if err != nil {
			t.Fatal(err)
		}
		idle = append(idle, c)
	}
	line := up.waitFor("cannot accept connections")
	if !strings.Contains(line, "too many open files") || !strings.Contains(line, "requests") {
		t.Errorf("log line = %q, want the cause and the listener", line)
	}
	hangUp()
	eventually(t, "requests succeed again", func() bool {
		client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+w.gateway+"/", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Host = "hello.localhost"
		resp, err := client.Do(req)
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})

	resp, err := http.Get("http://" + w.ops + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if text, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(text), `fairlead_accept_errors_total{listener="requests"} `) ||
		strings.Contains(string(text), `fairlead_accept_errors_total{listener="requests"} 0`) {
		t.Errorf("accept errors are missing from the metrics (read error: %v)", err)
	}
	if n := strings.Count(up.out.String(), "cannot accept connections"); n > 12 { // four listeners, three times in half a minute
		t.Errorf("the warning was logged %d times, want at most 12", n)
	}
}
