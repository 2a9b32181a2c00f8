package daemon

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// userAccess lists the least privileged user role that may call each RPC. It is written separately
// from package rbac, so that a change of permissions has to be made twice.
var userAccess = []struct {
	role    string
	scope   string // object: the grant must cover the request's object; any; cluster: it must be unscoped
	methods string
}{
	{"viewer", "object", `
		WatchDeployment GetService GetStatus ListRevisions ExplainService ListEvents StreamLogs Resolve
		GetRollout GetJob GetRun ListRuns StreamRunLogs GetSecret
		ListInstances ExplainInstance ListTransitions ListFlaps TestContract GetEvidenceHistory GetTrafficHistory
		ListSubscribers ListRouters GetPropagation ListOverrides ListAlerts ResolvePeerService`},
	{"viewer", "any", `
		ListServices ListJobs ListSecrets ListVolumes ListPreviews GetInfo
		WhoAmI Logout GetTrustBundle CreateConsoleLink`},
	{"viewer", "cluster", `
		ListProbers DiffRuntime GetDrill ListPeers DiffPeer ListGateways ListHosts ListIdentities`},
	{"viewer", "cluster", `GetRegionSignal ListHostInstances`},
	{"viewer", "any", `ListChanges ListCalls ListCertificates ListPermissions`},
	{"deployer", "object", `
		Deploy ScaleService RestartService DeleteService SetTraffic RollbackService AbortService PromoteService
		RetryService PauseService ResumeService DeleteRevision Register PortForward Exec
		DeleteVolume ExportVolume ImportVolume
		DeployJob SuspendJob DeleteJob RunJob CancelRun SetSecret DeleteSecret
		PublishTasks ListQueueTasks RequeueTasks PurgeQueue`},
	{"viewer", "cluster", `ListRebuildDrills ListBackups`},
	{"operator", "object", `PrepareRecompute Recompute`},
	{"operator", "cluster", `RunRebuildDrill`},
	{"viewer", "any", `GetResource ListResources WatchResources CompareWorkloads`}, // see also kindAccess
	{"deployer", "any", `ApplyResources DeleteResource RollbackApplication`},
	{"deployer", "cluster", `DeletePreview`}, // a grant for NAME-* would do too
	{"deployer", "any", `UploadArtifact HasArtifact RenewLease Deregister`},
	{"viewer", "object", `GetRequestSummary TapRequests GetServiceTimeline GetVolumeTimeline`},
	{"viewer", "cluster", `GetHostTimeline`},
	{"viewer", "cluster", `GetFailoverStatus`},
	{"operator", "cluster", `StartFailover RestoreFailover ConfirmFailover`},
	{"operator", "object", `SetVolumeLimit DecideGuard ListAuditRecords AddOverride ApproveOverride RemoveOverride`},
	{"operator", "cluster", `
		PrepareDrill StartDrill StopDrill RetireGateway RetireHost DrainHost UndrainHost
		VerifyAuditLog`},
	{"admin", "cluster", `
		CreateBackup ConfirmBackup ConfirmRestore
		CreatePeerToken AddPeer RemovePeer ReconcilePeer
		TestAlertReceiver CopyVolumes RunBackup RestoreVolume
		CreateToken IssueCaller RevokeIdentity GetCAStatus RotateCA RetireCA
		CreateUserToken RevokeUserToken`},
}

// TestAuthorization_EveryMethodAndUserRole calls every RPC in the descriptors with the token of each
// role, unscoped and scoped. An RPC that userAccess does not list must be denied to all users.
func TestAuthorization_EveryMethodAndUserRole(t *testing.T) {
	rows := map[string]int{}
	for i, row := range userAccess {
		for method := range strings.FieldsSeq(row.methods) {
			if _, listed := rows[method]; listed || allRPCs()[method] == nil {
				t.Fatalf("%s is listed twice or does not exist", method)
			}
			rows[method] = i
		}
	}
	for _, row := range rpcAccess {
		for method := range strings.FieldsSeq(row.methods) {
			if _, listed := rows[method]; !listed && strings.Contains(row.control, "operator") && method != "Renew" {
				t.Errorf("%s is missing from userAccess", method)
			}
		}
	}
	c := newAuthzCluster(t)
	for _, role := range userRoles {
		for _, scope := range []string{"", "mine", "other"} { // requests name the object "mine"
			if role == "admin" && scope != "" {
				continue
			}
			user := c.user(role+scope, role, scope)
			for method := range allRPCs() {
				i, listed := rows[method]
				row := userAccess[i]
				allowed := listed && grantCovers(role, scope, row.role, row.scope)
				caller := user
				if method == "Logout" { // revokes the token
					caller = c.user(role+scope+"-leaving", role, scope)
				}
				got := caller.call("control", method, requestFor(method, "mine"))
				denied := got == codes.PermissionDenied || got == codes.NotFound && !listed
				if denied == allowed || got == codes.Unauthenticated || got == codes.Unimplemented {
					t.Errorf("%s with scope %q calling %s: %v, want allowed = %v", role, scope, method, got, allowed)
				}
			}
		}
	}
}

// requestFor returns a request that names object, and has no lasting effect on the cluster.
func requestFor(method, object string) string {
	fields := map[string]string{}
	for _, name := range []string{"service", "job", "run", "queue", "volume", "name"} {
		if allRPCs()[method].Input().Fields().ByJSONName(name) != nil {
			fields[name] = object
			break
		}
	}
	if method == "StartDrill" {
		fields["duration"] = "-1s"
	}
	request, _ := json.Marshal(fields) // cannot fail
	return string(request)
}

// kindAccess lists the least privileged user role that may read and write each kind. A scoped grant
// reaches only the kinds that are scoped.
var kindAccess = map[string]struct {
	read, write string
	scoped      bool
}{
	"Source":          {"viewer", "admin", false},
	"User":            {"admin", "admin", false},
	"OIDCProvider":    {"admin", "admin", false},
	"OIDCGroup":       {"admin", "admin", false},
	"Queue":           {"viewer", "deployer", true},
	"Service":         {"viewer", "deployer", true},
	"HTTPRoute":       {"viewer", "deployer", true},
	"GRPCRoute":       {"viewer", "deployer", true},
	"IdentityBinding": {"viewer", "admin", false},
	"Export":          {"viewer", "deployer", true},
	"Sink":            {"viewer", "admin", false},
	"AlertReceiver":   {"admin", "admin", false},
	"RegionSignal":    {"viewer", "admin", false},
	"DrillSchedule":   {"viewer", "admin", false},
	"DefaultAccess":   {"viewer", "admin", false},
	"BackupSchedule":  {"viewer", "admin", false},
	"DefaultRuntime":  {"viewer", "admin", false},
}

func TestAuthorization_EveryKindAndUserRole(t *testing.T) {
	type check struct{ method, request, role, scope string } // role and scope are as in userAccess
	apply := func(resource string) string { return `{"dryRun": true, "resources": [` + resource + `]}` }
	checks := []check{
		{"ApplyResources", apply(`{"name": "mine", "service": {"endpoints": [{"address": "127.0.0.1:9"}]}}`), "operator", "cluster"},
		{"ApplyResources", apply(`{"name": "mine", "service": {"sources": [{"name": "prod"}]}}`), "admin", "cluster"},
		// No service has the name. A deployer may expose its own.
		{"ApplyResources", apply(`{"name": "mine", "service": {"exposure": {}}}`), "operator", "cluster"},
	}
	for _, k := range apikind.All() {
		access, listed := kindAccess[k.GetName()]
		if !listed {
			t.Fatalf("%s is missing from kindAccess", k.GetName())
		}
		name, one, all := "mine", "cluster", "cluster"
		if access.scoped {
			one, all = "object", "any"
		} else if k.GetSingleton() {
			name = apikind.Singleton
		}
		kind := fmt.Sprintf(`"kind": %q`, k.GetName())
		named := fmt.Sprintf(`%s, "name": %q`, kind, name)
		get := one
		if k.GetName() == "DefaultRuntime" { // it applies to every user's new workloads
			get, all = "any", "any"
		}
		checks = append(checks,
			check{"GetResource", "{" + named + "}", access.read, get},
			check{"ListResources", "{" + kind + "}", access.read, all},
			check{"WatchResources", "{" + kind + "}", access.read, all},
			check{"ApplyResources", apply(protojson.Format(apikind.New(name, k.NewSpec()))), access.write, one},
			check{"DeleteResource", "{" + named + `, "dryRun": true}`, access.write, one})
	}
	c := newAuthzCluster(t)
	for _, role := range userRoles {
		for _, scope := range []string{"", "mine", "other"} {
			if role == "admin" && scope != "" {
				continue
			}
			user := c.user(role+scope, role, scope)
			for _, tc := range checks {
				got, allowed := user.call("control", tc.method, tc.request), grantCovers(role, scope, tc.role, tc.scope)
				if (got == codes.PermissionDenied) == allowed || got == codes.Unauthenticated || got == codes.Unavailable {
					t.Errorf("%s with scope %q calling %s %s: %v, want allowed = %v", role, scope, tc.method, tc.request, got, allowed)
				}
			}
		}
	}
}

// userRoles is in order of increasing privilege.
var userRoles = []string{"viewer", "deployer", "operator", "admin"}

// grantCovers reports whether a grant is enough for a request about the object "mine".
func grantCovers(role, scope, neededRole, neededScope string) bool {
	return slices.Index(userRoles, role) >= slices.Index(userRoles, neededRole) &&
		(scope == "" || neededScope == "any" || neededScope == "object" && scope == "mine")
}

// user creates a user, and returns a client that has its token and no certificate.
func (c *authzCluster) user(name, role, service string) *authzClient {
	args := []string{"auth", "add-user", name, "--role", role, "--quiet"}
	if service != "" {
		args = append(args, "--service", service)
	}
	client := c.client("anonymous")
	client.token = c.cli(args...)
	return client
}
