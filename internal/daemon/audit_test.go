//go:build slow

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// auditedCalls are successful calls in a workable order. kind is a kind of document that must be in the
// same commit as the call's record, or empty if the call changes nothing in the store.
var auditedCalls = []struct{ method, request, kind string }{
	{"SetSecret", `{"name": "db", "values": {"pw": "aHVudGVyMg=="}}`, "secret"},
	{"UploadArtifact", `{"header": {"digest": "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"}}`, ""},
	{"Deploy", `{"service": "web", "instances": 1, "template": {"kind": "pool", "queue": "work", "command": ["sleep", "600"], "env": {"A": "hunter2"}, "secrets": [{"name": "db", "key": "pw", "env": "PW"}]}}`, "desired"},
	{"ScaleService", `{"service": "web", "instances": 2}`, "desired"},
	{"RestartService", `{"service": "web"}`, "desired"},
	{"ApplyResources", `{"resources": [{"name": "pay", "service": {"endpoints": [{"address": "127.0.0.1:9"}]}}]}`, "sources"},
	{"Deploy", `{"service": "shop", "instances": 1, "template": {"command": ["sleep", "600"]}}`, "desired"},
	{"PauseService", `{"service": "shop"}`, "desired"},
	{"ResumeService", `{"service": "shop"}`, "desired"},
	{"ApplyResources", `{"resources": [{"name": "shop", "service": {"health": {"recoveryPeriod": 100}}}]}`, "contract"},
	{"ApplyResources", `{"resources": [{"name": "shop", "service": {"policy": {"owner": "team"}}}]}`, "policy"},
	{"ApplyResources", `{"resources": [{"name": "pay", "service": {"endpoints": [{"address": "127.0.0.1:9"}], "exposure": {}}}]}`, "exposure"},
	{"ApplyResources", `{"resources": [{"name": "pay", "service": {"endpoints": [{"address": "127.0.0.1:9"}]}}]}`, "exposure"},
	{"ApplyResources", `{"resources": [{"name": "edge", "sink": {"service": "pay", "haproxy": {"address": "127.0.0.1:9", "backend": "b"}}}]}`, "sink"},
	{"DeleteResource", `{"kind": "Sink", "name": "edge", "orphan": true}`, "sink"},
	{"ApplyResources", `{"force": true, "resources": [{"name": "k", "source": {"kubernetes": {"kubeconfig": "` + unreachableKubeconfig + `"}}}]}`, "source"},
	{"ApplyResources", `{"resources": [{"name": "cart", "service": {"sources": [{"name": "k"}]}}]}`, "servicesources"},
	{"DeleteResource", `{"kind": "Source", "name": "k", "force": true}`, "source"},
	{"DeployJob", `{"job": "report", "spec": {"template": {"command": ["sleep", "600"]}, "schedule": {"cron": "0 0 1 1 *"}}}`, "job"},
	{"SuspendJob", `{"job": "report", "suspend": true}`, "job"},
	{"RunJob", `{"job": "report", "env": {"A": "hunter2"}}`, "job-run"},
	{"CancelRun", `{"run": "report-00001"}`, "job-run"},
	{"DeleteJob", `{"job": "report"}`, "job"},
	{"ApplyResources", `{"resources": [{"name": "q", "queue": {}}]}`, "declared-queue"},
	{"ApplyResources", `{"resources": [{"name": "q", "queue": {"maxAttempts": 2}}]}`, "declared-queue"},
	{"PublishTasks", `{"queue": "q", "payloads": ["\"hunter2\""]}`, "queue"},
	{"RequeueTasks", `{"queue": "q"}`, ""},
	{"PurgeQueue", `{"queue": "q", "all": true}`, "queue"},
	{"DeleteResource", `{"kind": "Queue", "name": "q", "force": true}`, "declared-queue"},
	{"CreateToken", `{"role": "host"}`, "token"},
	{"ApplyResources", `{"resources": [{"name": "bob", "user": {"grants": [{"role": "viewer"}]}}]}`, "user"},
	{"ApplyResources", `{"resources": [{"name": "bob", "user": {"grants": [{"role": "deployer"}]}}]}`, "user"},
	{"CreateUserToken", `{"user": "bob"}`, "account"},
	{"DeleteResource", `{"kind": "User", "name": "bob"}`, "user"},
	{"ApplyResources", `{"resources": [{"name": "b", "binding": {"awsRole": "arn:aws:iam::123456789012:role/b", "service": "b"}}]}`, "identity-binding"},
	{"DeleteResource", `{"kind": "IdentityBinding", "name": "b"}`, "identity-binding"},
	{"RevokeIdentity", `{"role": "caller", "name": "old", "force": true}`, "revoked"},
	{"DrainHost", `{"name": "h1"}`, "host"},
	{"UndrainHost", `{"name": "h1"}`, "host"},
	{"SetSecret", `{"name": "unused", "values": {"pw": "aHVudGVyMg=="}}`, "secret"},
	{"DeleteSecret", `{"name": "unused"}`, "secret"},
}

// auditWatcher follows the commits of a cluster's store.
type auditWatcher struct {
	*authzCluster
	commits store.Watcher
}

// next returns the next record of the action, and the kinds of the other documents in its commit.
func (w auditWatcher) next(action string) (r audit.Record, kinds []string) {
	w.t.Helper()
	for start := time.Now(); r.Action != action; {
		commit, err := w.commits.Next(w.t.Context())
		// The leader's lease causes a commit every second. Denials are recorded at the end of their minute.
		if w.check(err); time.Since(start) > 3*time.Minute {
			w.t.Fatalf("%s was not recorded", action)
		}
		kinds = nil
		for _, change := range commit.Changes {
			if change.Kind != audit.Kind.Name {
				kinds = append(kinds, change.Kind)
			} else if !change.Deleted && r.Action != action {
				r = audit.Record{}
				w.check(json.Unmarshal(change.Body, &r))
			}
		}
	}
	return r, kinds
}

func (w auditWatcher) want(action, actor, kind string) audit.Record {
	w.t.Helper()
	r, kinds := w.next(action)
	if r.Actor != actor || r.Result != audit.OK || r.Credential == "" || r.Committed != (kind != "") || r.Committed && !slices.Contains(kinds, kind) {
		w.t.Errorf("%s by %s: the record is committed with %v, want %q: %+v", action, actor, kinds, kind, r)
	}
	return r
}

// postAsUser calls the standby with a bearer token and a forged address, and returns the real address.
func (w auditWatcher) postAsUser(token, method, request string) (from string) {
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) { from = info.Conn.LocalAddr().String() }}
	req, err := http.NewRequestWithContext(httptrace.WithClientTrace(w.t.Context(), trace), http.MethodPost,
		"https://"+w.address["control"]+rpcPath(method), strings.NewReader(request))
	w.check(err)
	req.Header = http.Header{"Content-Type": {"application/json"}, "Authorization": {"Bearer " + token}, "Fairlead-Client-Address": {"forged"}}
	resp, err := (&http.Transport{TLSClientConfig: w.client("anonymous").tls, DisableKeepAlives: true}).RoundTrip(req)
	w.check(err)
	w.check(resp.Body.Close())
	return from
}

func TestAudit_TwoReplicas(t *testing.T) {
	t.Parallel()
	opts := options.ControlPlane{Store: postgrestest.Start(t).URL, CADir: tempDataDir(t), Bucket: tempDataDir(t), MinReady: 100 * time.Millisecond}
	opts.SecretKeyFile = filepath.Join(t.TempDir(), "secret.key")
	c := &authzCluster{t: t, data: tempDataDir(t), address: map[string]string{}}
	leader := run(t, controlRunner(opts), tempDataDir(t))
	c.address["leader"] = leader.waitFor(controlLine)[1]
	standby := run(t, controlRunner(opts), c.data)
	c.address["control"] = standby.waitFor(controlLine)[1]
	var err error
	c.ca, err = identity.OpenCA(opts.CADir, identity.CAOptions{Shared: true})
	c.check(err)
	defer c.ca.Close()
	st, err := postgres.Open(t.Context(), postgres.Options{URL: opts.Store})
	c.check(err)
	defer st.Close()
	w := auditWatcher{authzCluster: c}
	w.commits, err = st.Watch(t.Context(), 0)
	c.check(err)

	joining := options.Join{Name: "h1", Control: []string{c.address["leader"]}, Token: createToken(t, c.data, "host")}
	host := run(t, hostRunner(joining), tempDataDir(t))
	host.waitFor("connected to the control plane")
	if token, _ := w.next("CreateToken"); w.want("Join", "host/h1", "token").Credential != token.Object {
		t.Errorf("the join does not name the token of %+v", token)
	}

	admin := c.client("operator/ann")
	for _, call := range auditedCalls {
		replica := "control"
		if strings.Contains(call.request, "pool") {
			replica = "leader" // a standby cannot create a pool's queue
		}
		if s := admin.open(replica, call.method, call.request); s.wait() != codes.OK {
			t.Errorf("%s %s: %v", call.method, call.request, s.err)
			continue
		}
		if r := w.want(call.method, "operator/ann", call.kind); !strings.HasPrefix(r.Address, "127.0.0.1:") {
			t.Errorf("%s came from %q", call.method, r.Address)
		}
	}
	c.await("the host has read the secret", func() bool {
		return strings.Contains(c.cli("cluster", "audit", "list", "--actor", "h1", "--service", "db"), "FetchSecret")
	})
	c.cli("set", "queue/forwarded")
	if r, _ := w.next("ApplyResources"); r.Address != "local" || r.Object != "queue/forwarded" {
		t.Errorf("the record of a call through the standby's socket is %+v", r)
	}
	// A user's call is recorded once, by the leader, with the address that the standby saw.
	token := c.user("oncall", "operator", "").token
	created, _ := w.next("CreateUserToken")
	from := w.postAsUser(token, "ApplyResources", `{"resources": [{"name": "oncall", "queue": {}}]}`)
	if r := w.want("ApplyResources", "user/oncall", "declared-queue"); r.Address != from || created.Object != "oncall/"+r.Credential {
		t.Errorf("record = %+v, want the address %s and the token %s", r, from, created.Object)
	}
	w.postAsUser(token, "CreateToken", `{}`)
	w.postAsUser("forged", "ListServices", `{}`)
	wantContains(t, c.cli("cluster", "audit", "list", "--limit", "20"), "forbidden (PermissionDenied)", "unauthenticated (TokenInvalid)")
	issueCaller(t, c.data, "batch")
	w.next("IssueCaller")
	caller := c.client("caller/batch")
	instance := caller.registerInstance()
	w.want("Register", "caller/batch", "instance")
	caller.call("control", "Deregister", fmt.Sprintf(`{"instance": %q}`, instance))
	w.want("Deregister", "caller/batch", "")
	c.client("host/h2").call("leader", "FetchSecret", `{"name": "db", "key": "pw", "version": 1}`)
	caller.call("control", "FetchSecret", `{}`)
	if err := c.join("forged", "h3"); err == nil {
		t.Error("a forged token was accepted")
	}
	for _, name := range []string{"web", "shop"} {
		admin.call("control", "DeleteService", fmt.Sprintf(`{"service": %q}`, name))
		w.want("DeleteService", "operator/ann", "desired")
	}

	// Every audited RPC is recorded, whatever its result. Starting a drill would suspend the leader.
	for method := range allRPCs() {
		if rule, _ := rpcauth.RuleFor(rpcPath(method)); rule.Audit != rpcauth.AuditNone {
			request := `{}`
			if method == "StartDrill" {
				request = `{"duration": "-1s"}`
			}
			admin.call("control", method, request)
			w.next(method)
		}
	}

	// The log survives a change of leader, and the deletion of the service.
	sealed := func() bool {
		code, out, _ := fairlead(t, c.data, "cluster", "audit", "verify")
		return code == 0 && strings.Contains(out, "sealed:    0")
	}
	c.await("the first leader has sealed the records", sealed)
	c.check(errors.Join(host.stop(), leader.stop()))
	c.cli("token", "create", "--role", "host")
	c.await("the second leader has sealed the records", sealed)
	wantContains(t, c.cli("cluster", "audit", "list", "--service", "web", "--since", "1d"), "Deploy", "DeleteService")
	wantContains(t, c.cli("cluster", "audit", "list", "--actor", "h2"), "FetchSecret", string(errcode.Forbidden))
	if got := c.cli("cluster", "audit", "list", "--actor", "caller/batch"); strings.Count(got, "Register ") != 1 || !strings.Contains(got, "forbidden") {
		t.Errorf("want one registration and a denial:\n%s", got)
	}
	if all := c.cli("cluster", "audit", "list", "--limit", "0", "-o", "json"); strings.Contains(all, "hunter2") || strings.Contains(all, "aHVudGVy") || strings.Contains(all, joining.Token) {
		t.Errorf("the log contains a secret:\n%s", all)
	}

	files, err := filepath.Glob(filepath.Join(opts.Bucket, "blobs", "+audit", "*", "*"))
	c.check(errors.Join(err, os.WriteFile(files[0], []byte("edited"), 0o600), os.Remove(files[1])))
	code, out, _ := fairlead(t, c.data, "cluster", "audit", "verify")
	if wantContains(t, out, "SegmentEdited", "SegmentMissing"); code != 1 {
		t.Errorf("cluster audit verify exited with %d, want 1", code)
	}
	if code, _, _ := fairlead(t, c.data, "cluster", "audit", "list"); code != 1 {
		t.Errorf("cluster audit list exited with %d, want 1", code)
	}
}
