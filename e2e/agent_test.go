//go:build slow

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// agentCaller simulates a non-Go client. It looks up endpoints over HTTP on the agent's socket.
type agentCaller struct {
	t        *testing.T
	service  string
	agent    *http.Client
	backends *http.Client
}

func newAgentCaller(t *testing.T, socket, service string) *agentCaller {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}
	c := &agentCaller{
		t: t, service: service, agent: &http.Client{Transport: &http.Transport{DialContext: dial}, Timeout: hangTimeout},
		backends: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: hangTimeout},
	}
	t.Cleanup(c.agent.CloseIdleConnections)
	return c
}

func (c *agentCaller) get(path string) ([]byte, error) {
	resp, err := c.agent.Get("http://agent" + path)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, body)
	}
	return body, err
}

// call sends one request to each endpoint in rotation, until one succeeds.
func (c *agentCaller) call() error {
	body, err := c.get("/v1/resolve/" + c.service + "?wait=1s")
	if err != nil {
		return err
	}
	var m struct {
		Endpoints []struct {
			Address string
			Weight  int
		}
	}
	if err := json.Unmarshal(body, &m); err != nil {
		return err
	}
	for _, e := range m.Endpoints {
		if e.Weight == 0 {
			continue
		}
		if resp, err := c.backends.Get("http://" + e.Address + "/"); err == nil {
			if _ = resp.Body.Close(); resp.StatusCode == http.StatusOK {
				return nil
			}
		}
	}
	return fmt.Errorf("none of %v responded", m.Endpoints)
}

// callN sends n requests and fails the test at the first error.
func (c *agentCaller) callN(n int) {
	c.t.Helper()
	for range n {
		if err := c.call(); err != nil {
			c.t.Errorf("a call failed: %v", err)
			return
		}
	}
}

func (f *smallCluster) startAgent(identity, socket string) *process {
	f.t.Helper()
	p := f.start("agent", "--identity", identity, "--control", f.api, "--socket", socket, "--data", filepath.Join(f.data, "machine"), "--pprof", "--ops", "127.0.0.1:0", "--listen", "127.0.0.1:0")
	p.waitFor("agent is up")
	return p
}

func TestAgent_SurvivesOutageAndRestart(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	identity, socket := filepath.Join(f.data, "m1"), filepath.Join(f.data, "agent.sock")
	f.must("identity", "caller", "m1", "--out", identity)
	f.must("deploy", "hello", "--instances", "3", "--", testapp)
	a := f.startAgent(identity, socket)
	c := newAgentCaller(t, socket, "hello")
	eventually(t, "the agent has three eligible endpoints", func() bool {
		return strings.Count(f.run("resolve", "hello", "--agent", socket, "--wait", "1s").stdout, "eligible") == 3
	})

	c.callN(100)
	if out := f.must("resolve", "hello", "--agent", socket).stdout; !strings.Contains(out, "from stream; control plane last seen") || strings.Count(out, "eligible") != 3 {
		t.Errorf("want three eligible endpoints from the agent's stream, got:\n%s", out)
	}
	if out := f.must("resolve", "hello").stdout; !strings.Contains(out, "published") || strings.Count(out, "eligible") != 3 {
		t.Errorf("want three eligible endpoints in the published view, got:\n%s", out)
	}
	pids := f.pidsOf("hello", 3)

	// Kill everything except the agent and the instances, under load.
	var calling sync.WaitGroup
	for range 4 {
		calling.Go(func() { c.callN(150) })
	}
	f.control.kill()
	f.gw.kill()
	f.host.kill()
	calling.Wait()
	for _, pid := range pids[:2] {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		c.callN(100)
	}

	// Restart the agent during the outage.
	a.kill()
	f.startAgent(identity, socket)
	c.callN(100)
	if out := f.must("resolve", "hello", "--agent", socket).stdout; !strings.Contains(out, "from disk; control plane unreachable") {
		t.Errorf("want a view from disk after the agent's restart, got:\n%s", out)
	}
}
