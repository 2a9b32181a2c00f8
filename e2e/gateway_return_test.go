//go:build slow

package e2e

import (
	"net/http"
	"strings"
	"testing"
)

// A gateway that shuts down deregisters, so the control plane does not keep a route's tombstone for it.
func TestGateway_LearnsOfDeletionWhileItWasDeregistered(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.must("deploy", "hello", "--", testapp)
	f.shutDownGateway()
	f.must("delete", "hello")
	f.gw = f.startGateway()
	f.gw.waitFor("were not deleted")
	eventually(t, "the gateway has dropped the route", func() bool {
		code, _, _, err := f.tryGet("hello", "/")
		return err == nil && code == http.StatusNotFound && !strings.Contains(f.run("alerts").stdout, "OrphanedService")
	})
}
