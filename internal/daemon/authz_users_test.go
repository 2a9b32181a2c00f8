package daemon

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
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
		GetRollout GetJob GetRun ListRuns StreamRunLogs GetSecret GetQueue
		ListInstances ExplainInstance ListTransitions GetContract ListFlaps TestContract GetPolicy GetEvidenceHistory GetTrafficHistory
		ListSubscribers ListRouters GetPropagation ListOverrides ListAlerts ResolvePeerService`},
	{"viewer", "any", `
		ListServices ListJobs ListSecrets ListQueues ListStaticServices ListExposures ListExports GetInfo
		WhoAmI Logout GetTrustBundle CreateConsoleLink`},
	{"viewer", "cluster", `
		ListProbers DiffRuntime GetDrill ListSources ListSinks ListPeers DiffPeer ListGateways ListHosts ListIdentities
		ListBindings GetDefaultAccess`},
	{"viewer", "cluster", `GetRegionSignal`},
	{"deployer", "object", `
		Deploy ScaleService RestartService DeleteService SetTraffic RollbackService AbortService PromoteService
		RetryService PauseService ResumeService DeleteRevision SetContract SetPolicy Unexpose Register
		DeployJob SuspendJob DeleteJob RunJob CancelRun SetSecret DeleteSecret
		CreateQueue UpdateQueue DeleteQueue PublishTasks ListQueueTasks RequeueTasks PurgeQueue
		SetExport DeleteExport
		SetDisruptionBudget SetFailover AllowCallers`},
	{"viewer", "cluster", `ListRebuildDrills`},
	{"operator", "object", `PrepareRecompute Recompute`},
	{"operator", "cluster", `RunRebuildDrill`},
	{"operator", "cluster", `Expose`}, // because no service has the name; a deployer may expose its own
	{"admin", "cluster", `SetRebuildDrillSchedule`},
	{"deployer", "any", `UploadArtifact HasArtifact RenewLease Deregister`},
	{"viewer", "cluster", `GetFailoverStatus`},
	{"operator", "cluster", `StartFailover RestoreFailover ConfirmFailover`},
	{"operator", "object", `DecideGuard ListAuditRecords AddOverride ApproveOverride RemoveOverride`},
	{"operator", "cluster", `
		SetStaticService PrepareDrill StartDrill StopDrill RetireGateway RetireHost DrainHost UndrainHost
		VerifyAuditLog`},
	{"admin", "cluster", `
		SetSource DeleteSource SetServiceSources SetSink DeleteSink SetDefaultAccess
		CreateBackup ConfirmBackup
		CreatePeerToken AddPeer RemovePeer ReconcilePeer
		SetAlertReceiver DeleteAlertReceiver TestAlertReceiver ListAlertReceivers SetSignalSources
		CreateToken IssueCaller RevokeIdentity SetBinding DeleteBinding GetCAStatus RotateCA RetireCA
		CreateUser UpdateUser DeleteUser ListUsers CreateUserToken RevokeUserToken
		SetOIDCProvider GetOIDCProvider DeleteOIDCProvider SetOIDCGroup`},
}

// TestAuthorization_EveryMethodAndUserRole calls every RPC in the descriptors with the token of each
// role, unscoped and scoped. An RPC that userAccess does not list must be denied to all users.
func TestAuthorization_EveryMethodAndUserRole(t *testing.T) {
	roles := []string{"viewer", "deployer", "operator", "admin"}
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
	for rank, role := range roles {
		for _, scope := range []string{"", "mine", "other"} { // requests name the object "mine"
			if role == "admin" && scope != "" {
				continue
			}
			user := c.user(role+scope, role, scope)
			for method := range allRPCs() {
				i, listed := rows[method]
				row := userAccess[i]
				allowed := listed && rank >= slices.Index(roles, row.role) &&
					(scope == "" || row.scope == "any" || row.scope == "object" && scope == "mine")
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
	for _, name := range []string{"service", "job", "run", "queue", "name"} {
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

// user creates a user, and returns a client that has its token and no certificate.
func (c *authzCluster) user(name, role, service string) *authzClient {
	services, _ := json.Marshal(strings.Fields(service)) // cannot fail
	s := c.client("operator/admin").open("control", "CreateUser",
		fmt.Sprintf(`{"name": %q, "grants": [{"role": %q, "services": %s}]}`, name, role, services))
	defer s.cancel()
	s.next()
	c.check(s.err)
	var created fairleadv1.CreateUserResponse
	encoded, err := proto.Marshal(s.response)
	c.check(err)
	c.check(proto.Unmarshal(encoded, &created))
	client := c.client("anonymous")
	client.token = created.GetIssued().GetToken()
	return client
}
