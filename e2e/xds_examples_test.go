//go:build integration

package e2e

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// startExample runs the script of an example. It stops with its children when the test ends.
func (c *xdsCluster) startExample(name string, env ...string) *process {
	cmd := exec.Command("../examples/" + name + "/run.sh")
	cmd.Env = append(env, "XDS="+c.xds, "PATH="+filepath.Dir(fairlead)+":"+os.Getenv("PATH"))
	p := c.startCommand(cmd)
	c.t.Cleanup(func() {
		cmd.Process.Signal(syscall.SIGTERM) // it may already have exited
		p.wait()
	})
	return p
}

func (c *xdsCluster) assertOnlyClient(service, library string) {
	c.t.Helper()
	if s := c.waitCurrent(service, 1)[0]; !strings.HasPrefix(s.GetLibrary(), library) || s.GetVersion() == "" || s.GetNackReason() != "" {
		c.t.Errorf("client = %v, want %s with a version and no NACK", s, library)
	}
}

func TestExample_Envoy(t *testing.T) {
	t.Parallel()
	c, r := newXDSCluster(t), route{porttest.Free(t), "payments"}
	c.startExample("envoy", "LISTEN="+r.address).waitFor("hello from payments-00001")
	l := r.startLoad(t)
	l.waitMore(20)
	c.must("deploy", "payments", "--env", "GREETING=hi")
	r.waitFor(t, http.StatusOK, "hi from payments-00002")
	c.assertOnlyClient("payments", "envoy ")
	l.waitMore(20)
	t.Log(l.finish())
}

func TestExample_GRPC(t *testing.T) {
	t.Parallel()
	c := newXDSCluster(t)
	client := c.startExample("grpc") // exits if a call fails
	client.waitFor("reply from orders-00001")
	c.must("deploy", "orders", "--force")
	client.waitFor("reply from orders-00002")
	c.assertOnlyClient("orders", "gRPC Go ")
	select {
	case <-client.done:
		t.Errorf("the client exited: %v", client.err)
	default:
	}
}
