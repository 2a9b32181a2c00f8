package daemon

import (
	"context"
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
)

// newRegionControl runs a control plane in a region.
func newRegionControl(t *testing.T, region string) *authzCluster {
	c := &authzCluster{t: t, data: tempDataDir(t)}
	c.control = run(t, func(ctx context.Context, p options.Process) error {
		return Roles{}.Control(ctx, options.Control{Process: p, API: anyPort, Ops: anyPort, ControlPlane: options.ControlPlane{Region: options.RegionName(region)}})
	}, c.data)
	c.address = map[string]string{"control": c.control.waitFor(`control is up: API ([0-9.:]+)`)[1]}
	dir := filepath.Join(t.TempDir(), "ca") // the control plane locks the original
	c.copyDir(dir, filepath.Join(c.data, dirCA))
	var err error
	c.ca, err = identity.OpenCA(dir, identity.CAOptions{})
	c.check(err)
	t.Cleanup(func() { _ = c.ca.Close() })
	c.awaitOutput("no peers", "get", "peers")
	return c
}

// awaitOutput repeats a command until its output or error contains want.
func (c *authzCluster) awaitOutput(want string, args ...string) {
	c.t.Helper()
	c.await(strings.Join(args, " ")+" prints "+want, func() bool {
		_, out, errs := fairlead(c.t, c.data, args...)
		return strings.Contains(out+errs, want)
	})
}

func (c *authzCluster) tempFile(content string) string {
	path := filepath.Join(c.t.TempDir(), "file.yaml")
	c.check(os.WriteFile(path, []byte(content), 0o600))
	return path
}

// newPeeredRegions runs the regions eu and us, and makes them peers.
func newPeeredRegions(t *testing.T) (eu, us *authzCluster) {
	eu, us = newRegionControl(t, "eu"), newRegionControl(t, "us")
	us.cli("region", "peer", "add", "eu", "--token-file", us.tempFile(eu.cli("region", "peer", "token", "us")))
	return eu, us
}

func TestPeering_ExportLifecycle(t *testing.T) {
	t.Parallel()
	eu, us := newPeeredRegions(t)
	if got := eu.ca.TrustDomain(); got != "eu.fairlead" {
		t.Errorf("trust domain = %q", got)
	}
	eu.cli("set", "pay", "endpoints=127.0.0.1:9")
	eu.cli("apply", "-f", eu.tempFile("apiVersion: fairlead.dev/v1\nkind: Export\nmetadata: {name: pay}\nspec: {to: [us], maxRequests: 7}\n"))
	eu.awaitOutput(" 7\n", "get", "exports")
	us.awaitOutput("127.0.0.1:9", "resolve", "pay", "--region", "eu")
	eu.awaitOutput("peer/us", "cluster", "audit", "list")
	us.cli("set", "pay", "policy.failover.regions=ap", "policy.failover.maxSpillPercent=20")
	us.cli("set", "pay", "policy.failover.regions=eu")
	us.awaitOutput("maxSpillPercent: 20", "get", "pay", "--settings")
	us.awaitOutput("No unresolved differences", "region", "peer", "diff", "eu")

	// The export ends with the service.
	eu.cli("delete", "pay")
	eu.awaitOutput("None found", "get", "exports")
	us.awaitOutput("does not export", "resolve", "pay", "--region", "eu")
	eu.cli("region", "peer", "remove", "us")
	us.awaitOutput("rejected", "get", "peers")
}

func TestPeering_CertificatesReachOnlyThePeerStream(t *testing.T) {
	eu, us := newPeeredRegions(t)
	us.control.waitFor("connected to a peer region")
	// A region serves one stream for each peer, so a running us would replace the test's stream.
	us.check(us.control.stop())

	for _, role := range identity.Roles() {
		for _, serverName := range []string{"localhost", peering.ServerName} {
			client := us.client(string(role) + "/web")
			client.authzCluster = eu
			client.tls = &tls.Config{InsecureSkipVerify: true, ServerName: serverName, GetClientCertificate: client.tls.GetClientCertificate}
			for method := range allRPCs() {
				want := codes.Unimplemented
				switch {
				case serverName != peering.ServerName:
					want = codes.Unavailable // the handshake fails
				case method == "RedeemPeerToken":
					want = codes.InvalidArgument
				case method == "WatchPeer" && role == identity.Control:
					want = codes.OK
				case method == "WatchPeer":
					want = codes.PermissionDenied
				}
				if got := client.call("control", method, `{}`); got != want {
					t.Errorf("a peer's %s calling %s at %s: %v, want %v", role, method, serverName, got, want)
				}
			}
		}
	}
}
