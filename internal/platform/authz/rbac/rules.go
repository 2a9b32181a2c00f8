package rbac

import (
	"maps"
	"slices"
	"strings"
)

// Scope selects the grants that can satisfy a rule.
type Scope int

const (
	// ClusterScope requires an unscoped grant.
	ClusterScope Scope = iota
	// ObjectScope requires a grant that covers the object named in the request.
	ObjectScope
	// FilteredScope accepts any grant. The response includes only the objects that the user's grants
	// cover. If the request names an object, the rule is the same as with ObjectScope.
	FilteredScope
	// AnyScope accepts any grant. The request names no object, or the handler checks it.
	AnyScope
)

// AuditLevel selects the calls that get their own audit record. Denials without their own record are
// counted by actor and minute.
type AuditLevel int

const (
	// AuditNone is for RPCs that change nothing.
	AuditNone AuditLevel = iota
	// AuditCalls records every authorized call.
	AuditCalls
	// AuditAttempts also records denied calls.
	AuditAttempts
)

// Rule is the access rule of one RPC.
type Rule struct {
	Permission Permission
	Scope      Scope
	// Field is the string field of the request that names the object, if there is one.
	Field string
	Audit AuditLevel
}

// ChangesService reports whether the RPC changes the service that its request names.
func (r Rule) ChangesService() bool { return r.Field == "service" && r.Audit != AuditNone }

// RuleFor returns the rule of a procedure such as "/fairlead.v1.JobAPIService/GetJob". The leading
// slash is optional. It returns false if users cannot call the procedure.
func RuleFor(procedure string) (Rule, bool) {
	name, ok := strings.CutPrefix(strings.TrimPrefix(procedure, "/"), "fairlead.v1.")
	r, found := rules[name]
	return r, ok && found
}

// Procedures returns the sorted names of the RPCs that have a rule, such as "JobAPIService/GetJob".
func Procedures() []string { return slices.Sorted(maps.Keys(rules)) }

func read(p Permission, field string) Rule  { return Rule{p, ObjectScope, field, AuditNone} }
func write(p Permission, field string) Rule { return Rule{p, ObjectScope, field, AuditCalls} }
func list(p Permission) Rule                { return Rule{p, FilteredScope, "", AuditNone} }
func readCluster(p Permission) Rule         { return Rule{p, ClusterScope, "", AuditNone} }
func writeCluster(p Permission) Rule        { return Rule{p, ClusterScope, "", AuditCalls} }

var rules = map[string]Rule{
	"ServiceAPIService/Deploy":          write(DeployServices, "service"),
	"ServiceAPIService/WatchDeployment": read(ReadServices, "service"),
	"ServiceAPIService/GetService":      read(ReadServices, "service"),
	"ServiceAPIService/ListServices":    list(ReadServices),
	"ServiceAPIService/GetStatus":       read(ReadServices, "service"),
	"ServiceAPIService/ListRevisions":   read(ReadServices, "service"),
	"ServiceAPIService/ScaleService":    write(DeployServices, "service"),
	"ServiceAPIService/RestartService":  write(DeployServices, "service"),
	"ServiceAPIService/DeleteService":   write(DeployServices, "service"),
	"ServiceAPIService/SetTraffic":      write(DeployServices, "service"),
	"ServiceAPIService/RollbackService": write(DeployServices, "service"),
	"ServiceAPIService/AbortService":    write(DeployServices, "service"),
	"ServiceAPIService/PromoteService":  write(DeployServices, "service"),
	"ServiceAPIService/GetRollout":      read(ReadServices, "service"),
	"ServiceAPIService/RetryService":    write(DeployServices, "service"),
	"ServiceAPIService/PauseService":    write(DeployServices, "service"),
	"ServiceAPIService/ResumeService":   write(DeployServices, "service"),
	"ServiceAPIService/DeleteRevision":  write(DeployServices, "service"),
	"ServiceAPIService/ExplainService":  read(ReadServices, "service"),
	"ServiceAPIService/ListEvents":      read(ReadServices, "service"),
	"ServiceAPIService/StreamLogs":      read(ReadLogs, "service"),
	"ServiceAPIService/UploadArtifact":  {Permission: DeployServices, Scope: AnyScope, Audit: AuditCalls},
	"ServiceAPIService/HasArtifact":     {Permission: DeployServices, Scope: AnyScope},

	"PeerDiffAPIService/DiffPeer":      readCluster(ReadCluster),
	"PeerDiffAPIService/ReconcilePeer": writeCluster(ConfigureCluster),

	"JobAPIService/DeployJob":     write(DeployServices, "job"),
	"JobAPIService/GetJob":        read(ReadServices, "job"),
	"JobAPIService/ListJobs":      list(ReadServices),
	"JobAPIService/SuspendJob":    write(DeployServices, "job"),
	"JobAPIService/DeleteJob":     write(DeployServices, "job"),
	"JobAPIService/RunJob":        write(DeployServices, "job"),
	"JobAPIService/GetRun":        read(ReadServices, "run"),
	"JobAPIService/ListRuns":      read(ReadServices, "job"),
	"JobAPIService/CancelRun":     write(DeployServices, "run"),
	"JobAPIService/StreamRunLogs": read(ReadLogs, "run"),

	"SecretAPIService/SetSecret":    write(WriteSecrets, "name"),
	"SecretAPIService/GetSecret":    read(ListSecrets, "name"),
	"SecretAPIService/ListSecrets":  list(ListSecrets),
	"SecretAPIService/DeleteSecret": write(WriteSecrets, "name"),

	"QueueAPIService/CreateQueue":    write(WriteQueues, "name"),
	"QueueAPIService/UpdateQueue":    write(WriteQueues, "name"),
	"QueueAPIService/GetQueue":       read(ReadQueues, "name"),
	"QueueAPIService/ListQueues":     list(ReadQueues),
	"QueueAPIService/DeleteQueue":    write(WriteQueues, "name"),
	"QueueAPIService/PublishTasks":   write(WriteQueues, "queue"),
	"QueueAPIService/ListQueueTasks": read(WriteQueues, "queue"),
	"QueueAPIService/RequeueTasks":   write(WriteQueues, "queue"),
	"QueueAPIService/PurgeQueue":     write(WriteQueues, "queue"),

	"DiscoveryAPIService/ListInstances":      read(ReadServices, "service"),
	"DiscoveryAPIService/ExplainInstance":    read(ReadServices, "service"),
	"DiscoveryAPIService/GetEvidenceHistory": read(ReadServices, "service"),
	"DiscoveryAPIService/GetTrafficHistory":  read(ReadServices, "service"),
	"DiscoveryAPIService/ListTransitions":    read(ReadServices, "service"),
	"DiscoveryAPIService/GetContract":        read(ReadServices, "service"),
	"DiscoveryAPIService/SetContract":        write(DeployServices, "service"),
	"DiscoveryAPIService/ListProbers":        readCluster(ReadCluster),
	"DiscoveryAPIService/ListFlaps":          read(ReadServices, "service"),
	"DiscoveryAPIService/DiffRuntime":        readCluster(ReadCluster),
	"DiscoveryAPIService/TestContract":       read(ReadServices, "service"),
	"DiscoveryAPIService/ListStaticServices": list(ReadServices),
	"DiscoveryAPIService/GetPolicy":          read(ReadServices, "service"),
	"DiscoveryAPIService/SetPolicy":          write(DeployServices, "service"),
	"DiscoveryAPIService/DecideGuard":        write(OperateServices, "service"),
	"DiscoveryAPIService/ListSubscribers":    read(ReadServices, "service"),
	"DiscoveryAPIService/ListRouters":        read(ReadServices, "service"),
	"DiscoveryAPIService/GetPropagation":     read(ReadServices, "service"),
	"DiscoveryAPIService/PrepareDrill":       readCluster(OperateCluster),
	"DiscoveryAPIService/StartDrill":         writeCluster(OperateCluster),
	"DiscoveryAPIService/GetDrill":           readCluster(ReadCluster),
	"DiscoveryAPIService/StopDrill":          writeCluster(OperateCluster),

	"RebuildAPIService/PrepareRecompute":        read(OperateServices, "service"),
	"RebuildAPIService/Recompute":               write(OperateServices, "service"),
	"RebuildAPIService/RunRebuildDrill":         writeCluster(OperateCluster),
	"RebuildAPIService/ListRebuildDrills":       readCluster(ReadCluster),
	"RebuildAPIService/SetRebuildDrillSchedule": writeCluster(ConfigureCluster),

	"CallerAPIService/GetDefaultAccess": readCluster(ReadCluster),
	"CallerAPIService/SetDefaultAccess": writeCluster(ConfigureCluster),
	"CallerAPIService/AllowCallers":     write(DeployServices, "service"),
	// Static endpoints can be any address, including those of other teams' instances.
	"DiscoveryAPIService/SetStaticService": {OperateCluster, ClusterScope, "service", AuditCalls},

	"ExposureAPIService/Expose":        write(DeployServices, "service"),
	"ExposureAPIService/Unexpose":      write(DeployServices, "service"),
	"ExposureAPIService/ListExposures": list(ReadServices),

	"DiscoveryAPIService/SetDisruptionBudget": write(DeployServices, "service"),
	"DiscoveryAPIService/SetFailover":         write(DeployServices, "service"),
	"OverrideAPIService/AddOverride":          {OperateServices, ObjectScope, "service", AuditAttempts},
	"OverrideAPIService/ApproveOverride":      {OperateServices, ObjectScope, "service", AuditAttempts},
	"OverrideAPIService/RemoveOverride":       {OperateServices, ObjectScope, "service", AuditAttempts},
	"OverrideAPIService/ListOverrides":        {Permission: ReadServices, Scope: FilteredScope, Field: "service"},

	"FailoverAPIService/StartFailover":     writeCluster(OperateCluster),
	"FailoverAPIService/RestoreFailover":   writeCluster(OperateCluster),
	"FailoverAPIService/ConfirmFailover":   writeCluster(OperateCluster),
	"FailoverAPIService/GetFailoverStatus": readCluster(ReadCluster),

	"ResolveService/Resolve":     read(ReadServices, "service"),
	"RegistryService/Register":   write(DeployServices, "service"),
	"RegistryService/RenewLease": {Permission: DeployServices, Scope: AnyScope},
	"RegistryService/Deregister": {Permission: DeployServices, Scope: AnyScope, Audit: AuditCalls},

	"SourceAPIService/SetSource":         writeCluster(ConfigureCluster),
	"SourceAPIService/DeleteSource":      writeCluster(ConfigureCluster),
	"SourceAPIService/ListSources":       readCluster(ReadCluster),
	"SourceAPIService/SetServiceSources": writeCluster(ConfigureCluster),

	"AuditAPIService/ListAuditRecords": {Permission: ReadAudit, Scope: FilteredScope, Field: "service"},
	"AuditAPIService/VerifyAuditLog":   readCluster(ReadAudit),

	"BackupAPIService/CreateBackup":  {Permission: CreateBackups, Audit: AuditAttempts},
	"BackupAPIService/ConfirmBackup": writeCluster(CreateBackups),

	"PeeringAPIService/CreatePeerToken":    writeCluster(ManageIdentities),
	"PeeringAPIService/AddPeer":            writeCluster(ManageIdentities),
	"PeeringAPIService/RemovePeer":         writeCluster(ManageIdentities),
	"PeeringAPIService/ListPeers":          readCluster(ReadCluster),
	"PeeringAPIService/SetExport":          write(DeployServices, "service"),
	"PeeringAPIService/DeleteExport":       write(DeployServices, "service"),
	"PeeringAPIService/ListExports":        list(ReadServices),
	"PeeringAPIService/ResolvePeerService": read(ReadServices, "service"),

	"SinkAPIService/SetSink":    writeCluster(ConfigureCluster),
	"SinkAPIService/DeleteSink": writeCluster(ConfigureCluster),
	"SinkAPIService/ListSinks":  readCluster(ReadCluster),

	"SignalAPIService/SetSignalSources": writeCluster(ConfigureCluster),
	"SignalAPIService/GetRegionSignal":  readCluster(ReadCluster),

	"AlertAPIService/ListAlerts":          {Permission: ReadServices, Scope: FilteredScope, Field: "service"},
	"AlertAPIService/SetAlertReceiver":    writeCluster(ConfigureCluster),
	"AlertAPIService/DeleteAlertReceiver": writeCluster(ConfigureCluster),
	"AlertAPIService/TestAlertReceiver":   writeCluster(ConfigureCluster),
	"AlertAPIService/ListAlertReceivers":  readCluster(ConfigureCluster),

	"AdminAPIService/CreateToken":   writeCluster(ManageIdentities),
	"AdminAPIService/ListGateways":  readCluster(ReadCluster),
	"AdminAPIService/RetireGateway": writeCluster(OperateCluster),
	"AdminAPIService/ListHosts":     readCluster(ReadCluster),
	"AdminAPIService/RetireHost":    writeCluster(OperateCluster),
	"AdminAPIService/DrainHost":     writeCluster(OperateCluster),
	"AdminAPIService/UndrainHost":   writeCluster(OperateCluster),
	"AdminAPIService/GetInfo":       list(ReadCluster),

	"IdentityService/IssueCaller":    writeCluster(ManageIdentities),
	"IdentityService/RevokeIdentity": writeCluster(ManageIdentities),
	"IdentityService/ListIdentities": readCluster(ReadCluster),

	"UserAPIService/CreateUser":         writeCluster(ManageUsers),
	"UserAPIService/UpdateUser":         writeCluster(ManageUsers),
	"UserAPIService/DeleteUser":         writeCluster(ManageUsers),
	"UserAPIService/ListUsers":          readCluster(ManageUsers),
	"UserAPIService/CreateUserToken":    writeCluster(ManageUsers),
	"UserAPIService/RevokeUserToken":    writeCluster(ManageUsers),
	"UserAPIService/SetOIDCProvider":    writeCluster(ManageUsers),
	"UserAPIService/GetOIDCProvider":    readCluster(ManageUsers),
	"UserAPIService/DeleteOIDCProvider": writeCluster(ManageUsers),
	"UserAPIService/SetOIDCGroup":       writeCluster(ManageUsers),
	"UserAPIService/WhoAmI":             {Permission: ReadCluster, Scope: AnyScope},
	"UserAPIService/Logout":             {Permission: ReadCluster, Scope: AnyScope, Audit: AuditCalls},
	"UserAPIService/CreateConsoleLink":  {Permission: ReadCluster, Scope: AnyScope, Audit: AuditCalls},
	"CAAPIService/GetCAStatus":          readCluster(ManageIdentities),
	"CAAPIService/RotateCA":             writeCluster(ManageIdentities),
	"CAAPIService/RetireCA":             writeCluster(ManageIdentities),
	"CAAPIService/GetTrustBundle":       {Permission: ReadServices, Scope: AnyScope},

	"BindingAPIService/SetBinding":    writeCluster(ManageIdentities),
	"BindingAPIService/DeleteBinding": writeCluster(ManageIdentities),
	"BindingAPIService/ListBindings":  readCluster(ReadCluster),
}
