package daemon

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

const subscriberRoles = "gateway relay agent caller service"

// rpcAccess lists the roles that may call each RPC on each listener. A new RPC must be added here,
// and to TestAuthorization_Objects if its request names an object that the caller must own.
var rpcAccess = []struct {
	methods                 string
	control, relay, gateway string
	request                 string // about the caller's own objects; the default is empty
}{
	{control: "operator", methods: `
		Deploy WatchDeployment GetService ListServices GetStatus ListRevisions ScaleService
		RestartService DeleteService SetTraffic RollbackService AbortService PauseService
		ResumeService DeleteRevision ExplainService ListInstances ExplainInstance ListTransitions
		ListEvents StreamLogs PortForward UploadArtifact HasArtifact
		SetSecret GetSecret ListSecrets DeleteSecret
		CreateToken ListGateways RetireGateway ListHosts RetireHost ListProbers DrainHost
		StartFailover RestoreFailover ConfirmFailover GetFailoverStatus
		AddOverride ApproveOverride RemoveOverride ListOverrides
		DeployJob GetJob ListJobs SuspendJob DeleteJob RunJob GetRun ListRuns CancelRun StreamRunLogs
		CreatePeerToken AddPeer ListPeers RemovePeer ResolvePeerService DiffPeer ReconcilePeer
		PublishTasks ListQueueTasks RequeueTasks PurgeQueue
		UndrainHost GetInfo ListFlaps DiffRuntime TestContract
		GetEvidenceHistory GetTrafficHistory DecideGuard ListSubscribers ListRouters GetPropagation GetDrill StopDrill
		IssueCaller RevokeIdentity ListIdentities RetryService PromoteService GetRollout`},
	{methods: "PrepareDrill StartDrill", control: "operator", request: `{"duration": "-1s"}`},
	{methods: "PrepareRecompute Recompute RunRebuildDrill ListRebuildDrills", control: "operator"},
	{methods: "GetResource ListResources WatchResources CompareWorkloads ApplyResources DeleteResource", control: "operator"},
	{methods: "GetRequestSummary TapRequests GetServiceTimeline GetHostTimeline GetVolumeTimeline", control: "operator"},
	{methods: "Join", control: "anonymous", request: `{"token": "$TOKEN"}`},
	{methods: "CopyVolumes ListBackups RunBackup RestoreVolume", control: "operator"},
	{methods: "Exec ListVolumes SetVolumeLimit DeleteVolume ExportVolume ImportVolume RollbackApplication ListPreviews DeletePreview", control: "operator"},
	{methods: "ListAuditRecords VerifyAuditLog", control: "operator"},
	{methods: "CreateBackup ConfirmBackup ConfirmRestore", control: "operator"},
	{methods: "ListChanges ListCalls ListCertificates ListHostInstances ListPermissions", control: "operator"},
	{methods: "GetRegionSignal", control: "operator"},
	{methods: "Attest GetSTSParameters", control: "anonymous"},
	{methods: "ListAlerts TestAlertReceiver", control: "operator"},
	{methods: "CreateUserToken RevokeUserToken WhoAmI Logout CreateConsoleLink", control: "operator"},
	{methods: "GetLoginParameters Login", control: "anonymous"},
	{methods: "ReportSelf WithdrawSelf", control: "service"},
	{methods: "Renew", control: "operator host prober gateway relay agent caller"},
	{methods: "WatchRevocations", control: "host gateway relay agent"},
	{methods: "IssueService FetchArtifact FetchSecret SendLog Session Attach", control: "host"},
	{methods: "LeaseJobTask FinishJobTask SettleAndLease ReleaseLeases Enqueue", control: "host"},
	{methods: "RenewAssignments", control: "host"},
	{methods: "GetCAStatus RetireCA GetTrustBundle RotateCA", control: "operator"},
	{methods: "Exchange", gateway: "host"},
	{methods: "WatchRoutes", control: "gateway"},
	{methods: "LoadItem StoreItem DeleteItem ListItems AcquireLock ReleaseLock", control: "gateway"},
	{methods: "ClaimLeadership", control: "control"},
	{methods: "Probe", control: "prober"},
	{methods: "Subscribe", control: subscriberRoles + " host", relay: subscriberRoles + " host"},
	{methods: "ReportOutcomes", control: subscriberRoles, relay: subscriberRoles},
	{methods: "ReportMerged", control: "relay"},
	{methods: "Resolve", control: "operator agent caller service"},
	{methods: "Register Deregister", control: "operator agent caller service"},
	{methods: "RenewLease", control: "operator caller service"},
	{methods: "RedeemPeerToken WatchPeer"}, // only for the control planes of other regions
	{methods: "GetAgent"},                  // only on the agent's local listeners
}

// deployWeb runs the service web on host h1.
func (c *authzCluster) deployWeb() {
	joining := options.Join{Name: "h1", Control: []string{c.address["control"]}, Token: createToken(c.t, c.data, "host")}
	run(c.t, hostRunner(joining), tempDataDir(c.t)).waitFor("host is up")
	c.client("operator/admin").call("control", "Deploy",
		`{"service": "web", "instances": 1, "template": {"command": ["sleep", "1800"], "drain": "1s", "readyTimeout": "600s"}}`) // it never becomes ready
	caller := c.client("caller/batch")
	c.await("web is assigned and discovery has started", func() bool {
		_, instances, _ := fairlead(c.t, c.data, "instances", "web")
		return strings.Contains(instances, "web-00001.0") && caller.call("control", "RenewLease", `{}`) == codes.NotFound
	})
}

func TestAuthorization_EveryMethodAndRole(t *testing.T) {
	unlisted := maps.Clone(allRPCs())
	for _, row := range rpcAccess {
		for method := range strings.FieldsSeq(row.methods) {
			if unlisted[method] == nil {
				t.Fatalf("%s is listed twice or does not exist", method)
			}
			delete(unlisted, method)
		}
	}
	for method := range unlisted {
		t.Errorf("%s is missing from rpcAccess", method)
	}
	c := newAuthzCluster(t)
	c.startEdge()
	c.deployWeb()
	joinToken := createToken(t, c.data, "agent")
	// Without a binding, GetSTSParameters is refused.
	c.cli("set", "binding/batch", "awsRole=arn:aws:iam::123456789012:role/batch", "service=batch")
	for _, role := range append(identity.Roles(), "anonymous") {
		subject := string(role) + "/web"
		if role == identity.Service {
			subject += "@h1"
		}
		client := c.client(subject)
		http1 := &http.Client{Transport: &http.Transport{TLSClientConfig: client.tls}}
		t.Cleanup(http1.CloseIdleConnections)
		for _, row := range rpcAccess {
			request := strings.ReplaceAll(cmp.Or(row.request, `{}`), "$TOKEN", joinToken)
			listeners := map[string]string{"control": row.control, "relay": row.relay, "gateway": row.gateway}
			for method := range strings.FieldsSeq(row.methods) {
				for listener, roles := range listeners {
					allowed := slices.Contains(strings.Fields(roles), string(role))
					got := client.call(listener, method, request)
					denied := got == codes.PermissionDenied || got == codes.Unauthenticated ||
						got == codes.Unimplemented ||
						got == codes.Unavailable && listener != "control" && !allowed || // in the handshake
						got == codes.NotFound && row.control == ""
					if denied == allowed {
						t.Errorf("%s calling %s on %s: %v, want allowed = %v", role, method, listener, got, allowed)
					}
				}
				if !strings.Contains(row.control, string(role)) && row.control != "" {
					client.wantHTTPDenied(http1, method)
				}
			}
		}
	}
}

// wantHTTPDenied checks that method is denied over HTTP/1.1, which a different server handles than
// gRPC.
func (c *authzClient) wantHTTPDenied(client *http.Client, method string) {
	url := "https://" + c.address["control"] + rpcPath(method)
	resp, err := client.Post(url, "application/json", strings.NewReader(`{}`))
	c.check(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	c.check(err)
	if resp.StatusCode != http.StatusForbidden && resp.StatusCode != http.StatusUnauthorized {
		c.t.Errorf("%s over HTTP/1.1: %s %s", method, resp.Status, body)
	}
}

func TestAuthorization_Objects(t *testing.T) {
	c := newAuthzCluster(t)
	c.startEdge()
	c.deployWeb()
	const denied, invalid = codes.PermissionDenied, codes.InvalidArgument
	const otherHello = `{"hello": {"name": "other"}}`
	huge := strings.Repeat("x", 900_000)
	hello := func(key, value string) string {
		return fmt.Sprintf(`{"hello": {"name": "$NAME", %q: %q}}`, key, value)
	}
	register := func(key, value string) string {
		fields := map[string]string{"service": "batch", "address": "10.0.0.1:80"}
		fields[key] = value
		request, err := json.Marshal(fields)
		c.check(err)
		return string(request)
	}
	lease := fmt.Sprintf(`{"instance": %q}`, c.client("caller/batch").registerInstance())
	c.cli("set", "pay", "endpoints=10.0.0.2:80")
	c.cli("set", "pay", "policy.allowedCallers=caller/batch")
	c.await("the policy of pay is enforced", func() bool {
		return c.client("caller/other").call("control", "Resolve", `{"service": "pay"}`) == denied
	})
	localhost := strings.Replace(c.address["ops"], "127.0.0.1", "localhost", 1)

	for _, tc := range []struct {
		subject, listener, method, request string
		want                               codes.Code
	}{
		// Objects of another identity.
		{"host/h2", "control", "Attach", otherHello, denied},
		{"host/h2", "gateway", "Exchange", `{"hello": {"host": "h1"}}`, denied},
		{"gateway/g", "control", "WatchRoutes", otherHello, denied},
		{"prober/p", "control", "Probe", otherHello, denied},
		{"agent/a", "control", "Subscribe", otherHello, denied},
		{"agent/a", "relay", "Subscribe", otherHello, denied},
		{"host/h2", "control", "IssueService", `{"service": "web"}`, denied},
		{"service/web@h2", "control", "Renew", `{}`, denied},
		{"host/h1", "control", "FetchArtifact", `{"digest": "sha256:` + strings.Repeat("a", 64) + `"}`, denied},
		{"host/h1", "control", "FetchSecret", `{"name": "db", "version": 1}`, denied},
		{"host/h1", "control", "LeaseJobTask", `{"assignmentToken": "forged"}`, denied},
		{"host/h1", "control", "SettleAndLease", `{"caller": {"assignmentToken": "forged"}}`, denied},
		{"host/h2", "control", "SendLog", `{"id": "unrequested"}`, codes.NotFound},
		{"host/h2", "control", "Session", `{"id": "unrequested"}`, codes.NotFound},
		{"caller/batch", "control", "Resolve", `{"service": "pay"}`, codes.OK},
		{"service/batch@h1", "control", "Resolve", `{"service": "pay"}`, denied},
		{"caller/batch", "control", "Register", register("service", "other"), denied},
		{"caller/other", "control", "RenewLease", lease, denied},
		{"caller/other", "control", "Deregister", lease, denied},
		{"caller/batch", "control", "Deregister", lease, codes.OK},
		{"operator/admin", "control", "CreateToken", `{"role": "control"}`, invalid},
		{"operator/admin", "control", "RevokeIdentity", `{"name": "control/control"}`, invalid},

		// The control plane's own listeners, and special addresses.
		{"caller/batch", "control", "Register", register("address", c.address["control"]), invalid},
		{"caller/batch", "control", "Register", register("address", c.address["ops"]), invalid},
		{"caller/batch", "control", "Register", register("address", localhost), invalid},
		{"caller/batch", "control", "Register", register("address", "0.0.0.0:80"), invalid},
		{"caller/batch", "control", "Register", register("address", "169.254.169.254:80"), invalid},

		// Fields that are oversized or not canonical.
		{"caller/batch", "control", "Register", register("revision", "v1.2+build"), codes.OK},
		{"caller/batch", "control", "Register", register("revision", huge[:1000]), invalid},
		{"caller/batch", "control", "Register", register("revision", huge), codes.ResourceExhausted},
		{"operator/admin", "control", "Register", register("revision", huge[:1000]), invalid},
		{"operator/admin", "control", "Register", register("revision", huge), codes.ResourceExhausted},
		{"caller/batch", "control", "Register", register("zone", "a\nb"), invalid},
		{"caller/batch", "control", "Register", register("address", "10.0.0.1:080"), invalid},
		{"caller/batch", "control", "Register", register("address", "DB.example:80"), invalid},
		{"host/h2", "control", "Attach", hello("zone", "a\nb"), invalid},
		{"host/h2", "control", "FetchArtifact", `{"digest": "../evidence"}`, invalid},
		{"host/h2", "gateway", "Exchange", `{"hello": {"host": "h2", "session": "a\nb"}}`, invalid},
		{"gateway/g", "control", "WatchRoutes", hello("creditAddress", "unix:///run/x"), invalid},
		{"prober/p", "control", "Probe", hello("zone", huge), invalid},
		{"agent/a", "control", "Subscribe", hello("session", huge), invalid},
		{"agent/a", "relay", "Subscribe", hello("session", huge), invalid},
	} {
		if got := c.client(tc.subject).call(tc.listener, tc.method, tc.request); got != tc.want {
			t.Errorf("%s calling %s %.90s: %v, want %v", tc.subject, tc.method, tc.request, got, tc.want)
		}
	}
	for _, relayOnly := range []string{`{"tally": {}}`, `{"roster": {}}`, `{"relay": {}}`} {
		stream := c.client("caller/batch").open("control", "Subscribe", ownSubscribeHello, relayOnly)
		if got := stream.wait(); got != denied {
			t.Errorf("a caller sending %s: %v", relayOnly, got)
		}
	}
}

// fields calls a unary RPC that must succeed and returns an accessor for the response.
func (c *authzClient) fields(method, request string) func(name protoreflect.Name) string {
	s := c.open("control", method, request)
	defer s.cancel()
	s.next()
	c.check(s.err)
	m := s.response.ProtoReflect()
	return func(name protoreflect.Name) string { return m.Get(m.Descriptor().Fields().ByName(name)).String() }
}

// registerInstance completes a registration and returns the instance ID.
func (c *authzClient) registerInstance() string {
	server := httptest.NewUnstartedServer(nil)
	defer server.Close()
	const request = `{"service": "$NAME", "address": %q, "challenge": %q}`
	challenge := c.fields("Register", fmt.Sprintf(request, server.Listener.Addr(), ""))
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, challenge("content"))
	})
	server.Start()
	return c.fields("Register", fmt.Sprintf(request, server.Listener.Addr(), challenge("challenge")))("instance")
}

func TestEpoch_PeersCannotRaiseItWithoutBound(t *testing.T) {
	c := newAuthzCluster(t)
	operator := c.client("operator/admin")
	incarnation := operator.fields("GetInfo", `{}`)("incarnation")
	claim := func(subject, method string, number uint64) (raised bool) {
		before := operator.fields("GetInfo", `{}`)("epoch")
		c.client(subject).call("control", method, fmt.Sprintf(
			`{"hello": {"name": "$NAME", "epoch": {"incarnation": %q, "number": "%d"}}}`, incarnation, number))
		return operator.fields("GetInfo", `{}`)("epoch") != before
	}
	c.await("a plausible epoch is adopted", func() bool { return claim("host/h", "Attach", 9000) })
	for _, number := range []uint64{18000, 1 << 32, 1 << 53, 1<<64 - 1} {
		for subject, method := range map[string]string{"host/h": "Attach", "gateway/g": "WatchRoutes", "prober/p": "Probe"} {
			if claim(subject, method, number) {
				t.Errorf("%s raised the epoch above %d", subject, number)
			}
		}
	}
}
