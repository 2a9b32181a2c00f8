package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestRevoke_EveryRoleOnEveryListener(t *testing.T) {
	c := newAuthzCluster(t)
	c.startEdge()
	// This deploy stays in progress because no host runs it.
	c.client("operator/admin").call("control", "Deploy",
		`{"service": "web", "instances": 1, "template": {"command": ["true"], "readyTimeout": "3600s"}}`)
	cases := []struct{ subject, revoke, listener, method, request string }{
		{"operator/a", "", "control", "WatchDeployment", `{"service": "web", "generation": 1}`},
		{"host/a", "", "control", "Attach", ownHello},
		{"host/b", "", "gateway", "Exchange", ownCreditHello},
		{"gateway/a", "", "control", "WatchRoutes", ownHello},
		{"gateway/b", "", "relay", "Subscribe", ownSubscribeHello},
		{"prober/a", "", "control", "Probe", ownHello},
		{"relay/a", "", "control", "WatchRevocations", `{}`},
		{"relay/b", "", "relay", "Subscribe", ownSubscribeHello},
		{"agent/a", "", "control", "Subscribe", ownSubscribeHello},
		{"agent/b", "", "relay", "Subscribe", ownSubscribeHello},
		{"caller/a", "", "control", "Subscribe", ownSubscribeHello},
		{"caller/b", "", "relay", "Subscribe", ownSubscribeHello},
		{"service/a@h", "service/a", "control", "Subscribe", ownSubscribeHello},
		{"service/b@h", "service/b", "relay", "Subscribe", ownSubscribeHello},
		{"service/web@c", "host/c", "control", "Subscribe", ownSubscribeHello},
		{"service/web@d", "host/d", "relay", "Subscribe", ownSubscribeHello},
	}
	for _, tc := range cases {
		client := c.client(tc.subject)
		var stream *authzStream
		c.await(tc.subject+" is served", func() bool {
			stream = client.open(tc.listener, tc.method, tc.request)
			return stream.next() == codes.OK && !strings.Contains(fmt.Sprint(stream.response), "rejection")
		})
		c.cli("identity", "revoke", "--force", cmp.Or(tc.revoke, tc.subject))
		if code := stream.wait(); code != codes.Unavailable && code != codes.Canceled {
			t.Errorf("%s: the open stream ended with %v", tc.subject, stream.err)
		}
		c.await(tc.subject+" is denied", func() bool {
			return client.call(tc.listener, tc.method, tc.request) == codes.PermissionDenied &&
				client.call("control", "Renew", `{}`) == codes.PermissionDenied
		})
	}

	stopRoles(t, c.control, c.gateway, c.relay)
	c.startEdge()
	for _, tc := range cases {
		if tc.listener == "control" {
			continue
		}
		if got := c.client(tc.subject).call(tc.listener, tc.method, tc.request); got != codes.PermissionDenied {
			t.Errorf("%s after a restart without the control plane: %v", tc.subject, got)
		}
	}
	if got := c.client("host/other").call("gateway", "Exchange", ownCreditHello); got != codes.OK {
		t.Errorf("a host that is not revoked: %v", got)
	}
}

func TestRetire_RevokesIdentity(t *testing.T) {
	c := newAuthzCluster(t)
	for role, tc := range map[string]struct{ method, last string }{
		"host":    {"Attach", `{"leaving": {"stopped": true}}`},
		"gateway": {"WatchRoutes", ownHello}, // a second hello ends the stream
	} {
		earlierToken := c.cli("token", "create", "--role", role, "--name", "old")
		client := c.client(role + "/old")
		c.await(role+" is retired", func() bool {
			client.open("control", tc.method, ownHello, tc.last).wait()
			code, _, _ := fairlead(t, c.data, "cluster", role+"s", "retire", "old")
			return code == 0
		})
		client = c.client(role + "/old")
		for method, request := range map[string]string{tc.method: ownHello, "Renew": `{}`} {
			if got := client.call("control", method, request); got != codes.PermissionDenied {
				t.Errorf("%s by a retired %s: %v", method, role, got)
			}
		}
		if err := c.join(earlierToken, "old"); !errors.Is(err, errcode.Forbidden) {
			t.Errorf("Join by a retired %s: %v", role, err)
		}
	}
}

func TestRevoke_OperatorIsNotLockedOut(t *testing.T) {
	c := newAuthzCluster(t)
	subject := "operator/" + operatorName()
	c.cli("--api", c.address["control"], "identity", "revoke", "--force", subject)
	if got := c.client(subject).call("control", "GetInfo", `{}`); got != codes.PermissionDenied {
		t.Errorf("the revoked credential: %v", got)
	}
	c.cli("cluster", "info") // over the local socket
	c.await("the credential is replaced", func() bool {
		code, _, _ := fairlead(t, c.data, "--api", c.address["control"], "cluster", "info")
		return code == 0
	})
}

func TestRevoke_SurvivesRestore(t *testing.T) {
	c := newAuthzCluster(t)
	c.startEdge()
	stopRoles(t, c.control)
	backup := tempDataDir(t)
	c.copyDir(backup, c.data)
	c.startControl()
	c.cli("identity", "revoke", "--force", "caller/stolen")
	denied := func(listener string) bool {
		return c.client("caller/stolen").call(listener, "ReportOutcomes", `{}`) == codes.PermissionDenied
	}
	c.await("the relay denies the caller", func() bool { return denied("relay") })
	restore := func(dir string) {
		stopRoles(t, c.control)
		c.copyDir(filepath.Join(c.data, dir), filepath.Join(backup, dir))
		c.startControl()
	}

	restore(dirControl)
	if !denied("control") || !strings.Contains(c.cli("get", "identities"), "caller/stolen") {
		t.Fatal("restoring the store lost the revocation")
	}

	restore(".")
	alerted := func() bool { return strings.Contains(c.cli("cluster", "info"), "caller/stolen") }
	c.await("the control plane raises an alert", alerted)
	if !denied("relay") {
		t.Error("the relay lost the revocation")
	}
	c.cli("identity", "revoke", "--force", "caller/stolen")
	if alerted() {
		t.Error("the alert remains after revoking again")
	}
}

func TestJoin_UnboundTokenCannotTakeNameInUse(t *testing.T) {
	t.Parallel()
	c := newAuthzCluster(t)
	for _, role := range []string{"host", "gateway", "prober", "relay", "agent", "caller"} {
		var wg sync.WaitGroup
		results := make([]error, 3)
		for i, tok := range []string{createToken(t, c.data, role), createToken(t, c.data, role), createToken(t, c.data, role)} {
			wg.Go(func() { results[i] = c.join(tok, "one") })
		}
		wg.Wait()
		if failed := slices.DeleteFunc(results, func(err error) bool { return err == nil }); len(failed) != 2 {
			t.Errorf("%s: want 2 of 3 concurrent joins to fail, got %v", role, failed)
		}
		if err := c.join(createToken(t, c.data, role), "one"); !errors.Is(err, errcode.Exists) {
			t.Errorf("%s with an unbound token: %v", role, err)
		}
		c.check(c.join(c.cli("token", "create", "--role", role, "--name", "one"), "one"))
	}
}
