package alerting

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Severity is how urgently an alert needs a person.
type Severity string

// The severities. They are the usual values of Alertmanager's severity label.
const (
	Critical Severity = "critical" // requests are failing, or soon will
	Warning  Severity = "warning"
	Info     Severity = "info" // listed, but never delivered
)

var severityOrder = []Severity{Critical, Warning, Info}

// class determines how the alerts with one reason are delivered.
type class struct {
	severity Severity
	// delay is how long the condition must last before the alert fires.
	delay time.Duration
	// subjects names the details that tell alerts of one reason and service apart. They become labels,
	// so their values must not change while the condition lasts.
	subjects string
	// runbook is the anchor of the entry in docs/reference/runbook.md.
	runbook string
}

// needPerson lists the warnings that every receiver gets, as it does the critical alerts. The others
// usually clear by themselves, or precede one of these, so a receiver must ask for them.
var needPerson = []alert.Reason{
	"ReleaseRolledBack", "NeedsOperator", "CrashLoop", "ScheduledJobFailed", "HostUnreachable", "GatewayUnreachable",
	"InstanceQuarantined", "SourceFailing", "CertificateExpiring", "CAExpiring", "VolumeDataLost", ReasonReceiverFailing,
	"TokenExpiring", "NoStandby", "StandbyClockSkew", "DuplicateHost", "NoInstances",
	"BackupFailed", "BackupMissed", "BackupDrillFailed", "VolumeNotRestored",
	"VolumeNearlyFull", "LogsNotMaintained", "LogsNotExported",
}

// allReasons is the element of a receiver's reasons that selects every warning.
const allReasons = "*"

// deliveredByDefault reports whether receivers get the alerts with a reason without asking for them.
func deliveredByDefault(reason alert.Reason) bool {
	return classOf(reason).severity == Critical || slices.Contains(needPerson, reason)
}

// defaultClass applies to reasons that are not in classes.
var defaultClass = class{Warning, time.Minute, "host gateway prober source sink job queue record instance", "other-alerts"}

// classes is summarized in docs/reference/alerts.md.
var classes = map[alert.Reason]class{
	"NoHealthyInstances":    {Critical, 10 * time.Second, "", "no-healthy-instances"},
	"LastInstanceRemoved":   {Critical, 10 * time.Second, "", "no-healthy-instances"},
	"NoSourceMatches":       {Critical, 10 * time.Second, "source", "no-healthy-instances"},
	"RevisionBypassed":      {Warning, time.Minute, "", "store-problem"},
	"SourceUnavailable":     {Warning, time.Minute, "", "no-healthy-instances"},
	"NoInstances":           {Warning, time.Minute, "", "no-healthy-instances"},
	"GuardTripped":          {Critical, 30 * time.Second, "", "fraction-guard-tripped"},
	"HighErrorRate":         {Critical, 30 * time.Second, "", "requests-are-failing"},
	"TrafficChangeFailed":   {Warning, 0, "", "release-problem"},
	"ReleaseRolledBack":     {Warning, 0, "revision", "release-problem"},
	"BothRevisionsFailing":  {Warning, 0, "revision", "release-problem"},
	"RegressionSuspected":   {Warning, 30 * time.Second, "revision", "release-problem"},
	"CanaryInconclusive":    {Warning, 0, "revision", "release-problem"},
	"ClientsFailing":        {Warning, time.Minute, "", "requests-are-failing"},
	"RouteFailing":          {Warning, 30 * time.Second, "", "requests-are-failing"},
	"SpillingToRegion":      {Warning, 30 * time.Second, "", "spilling-to-another-region"},
	"FailoverUnavailable":   {Warning, 5 * time.Minute, "", "spilling-to-another-region"},
	"MTLSHandshakeFailed":   {Warning, 2 * time.Minute, "gateway", "requests-are-failing"},
	"TCPPortUnavailable":    {Warning, 2 * time.Minute, "gateway", "requests-are-failing"},
	"InstanceQuarantined":   {Warning, 0, "instance", "instance-quarantined"},
	"InstanceAvoided":       {Warning, 30 * time.Second, "", "instance-avoided"},
	"SlowInstance":          {Warning, 5 * time.Minute, "", "slow-instance"},
	"HealthUnknown":         {Warning, time.Minute, "", "health-is-not-observed"},
	"SlowPropagation":       {Warning, 0, "", "slow-propagation"},
	"EvidenceShed":          {Warning, 5 * time.Minute, "", "slow-propagation"},
	"ViewUpdatesDelayed":    {Warning, 5 * time.Minute, "", "slow-propagation"},
	"RemovalUnconfirmed":    {Warning, 2 * time.Minute, "", "source-failing"},
	"NameNotResolved":       {Warning, 2 * time.Minute, "", "source-failing"},
	"SourceFailing":         {Warning, time.Minute, "source", "source-failing"},
	"SourceProblem":         {Warning, 5 * time.Minute, "source subject", "source-failing"},
	"PeerDisconnected":      {Warning, time.Minute, "peer", "peer-region-disconnected"},
	"ExportNotExposed":      {Warning, time.Minute, "service", "spilling-to-another-region"},
	"PeerRejected":          {Warning, 0, "peer", "peer-region-disconnected"},
	"SinkOutOfSync":         {Warning, time.Minute, "sink", "sink-out-of-sync"},
	"PlacementBlocked":      {Warning, 2 * time.Minute, "", "not-enough-capacity"},
	"ScalingLimited":        {Warning, 5 * time.Minute, "revision", "not-enough-capacity"},
	"ConcurrencySaturated":  {Warning, 2 * time.Minute, "", "not-enough-capacity"},
	"UpgradesSaturated":     {Warning, 2 * time.Minute, "", "not-enough-capacity"},
	"NeedsOperator":         {Warning, time.Minute, "", "operator-action-needed"},
	"OrphanedService":       {Warning, time.Minute, "service route", "operator-action-needed"},
	"CrashLoop":             {Warning, time.Minute, "", "jobs-or-workers-failing"},
	"ScheduledJobFailed":    {Warning, 0, "job", "jobs-or-workers-failing"},
	"ScheduleAheadOfClock":  {Warning, time.Minute, "job", "jobs-or-workers-failing"},
	"TasksExhausted":        {Warning, 0, "queue", "jobs-or-workers-failing"},
	"InstancesUnsupervised": {Warning, 2 * time.Minute, "", "host-problem"},
	"DuplicateHost":         {Warning, 0, "host", "host-problem"},
	"HostUnreachable":       {Warning, time.Minute, "host", "host-problem"},
	"HostClockSkew":         {Warning, time.Minute, "host", "wrong-clock"},
	"StandbyClockSkew":      {Warning, time.Minute, "address", "wrong-clock"},
	"ControlClockSkew":      {Warning, time.Minute, "", "wrong-clock"},
	"HostPartitioned":       {Warning, time.Minute, "host", "host-problem"},
	"HostRevoked":           {Warning, time.Minute, "host", "host-problem"},
	"HostUnhealthy":         {Warning, time.Minute, "host", "host-problem"},
	"VolumeDataLost":        {Warning, time.Minute, "volume", "host-problem"},
	"LoopbackAddress":       {Warning, time.Minute, "gateway", "host-problem"},
	"HostUnschedulable":     {Warning, 30 * time.Second, "host", "host-problem"},
	"RuntimePaused":         {Warning, time.Minute, "host", "kubernetes-runtime-problem"},
	"LogsNotMaintained":     {Warning, time.Minute, "host", "host-problem"},
	"LogsNotConverted":      {Warning, time.Minute, "host", "host-problem"},
	"LogsNotExported":       {Warning, time.Minute, "host", "host-problem"},
	"VolumeNearlyFull":      {Warning, 30 * time.Second, "volume", "host-problem"},
	"NamespaceDenied":       {Warning, time.Minute, "host", "kubernetes-runtime-problem"},
	"PodsPending":           {Warning, 2 * time.Minute, "revision", "kubernetes-runtime-problem"},
	"InvalidAssignment":     {Warning, time.Minute, "host", "host-problem"},
	"GatewayUnreachable":    {Warning, time.Minute, "gateway", "gateway-problem"},
	"GatewayDiskFull":       {Warning, time.Minute, "gateway", "gateway-problem"},
	"GatewayPersistFailed":  {Warning, time.Minute, "gateway", "gateway-problem"},
	"GatewayRouteDrift":     {Warning, time.Minute, "gateway", "gateway-problem"},

	"CertificateExpired":        {Critical, 0, "host", "https-certificate"},
	"CertificateExpiring":       {Warning, 0, "host", "https-certificate"},
	"CertificateIssuanceFailed": {Warning, 10 * time.Minute, "host", "https-certificate"},
	"CertificateRenewalFailed":  {Warning, 10 * time.Minute, "host", "https-certificate"},
	"CertificateReloadFailed":   {Warning, time.Minute, "gateway", "https-certificate"},

	"CAExpiring":         {Warning, 0, "", "identity-certificate"},
	"CARotationStuck":    {Warning, 0, "", "identity-certificate"},
	"TokenExpiring":      {Warning, 0, "user", "other-alerts"},
	"IdentityNotRenewed": {Warning, 0, "", "identity-certificate"},

	"EvacuationActive":     {severity: Info, subjects: "target"},
	"EvacuationIncomplete": {Warning, 30 * time.Second, "target", "evacuation-incomplete"},
	"EvacuationUnfinished": {Warning, 0, "target", "evacuation-unfinished"},
	"ShiftBackPaused":      {Warning, 30 * time.Second, "target", "evacuation-unfinished"},
	"ShiftBackUnconfirmed": {Warning, 5 * time.Minute, "target", "evacuation-unfinished"},

	"BackupFailed":      {Warning, 0, "backup", "backup-problem"},
	"BackupMissed":      {Warning, time.Minute, "backup", "backup-problem"},
	"BackupDrillFailed": {Warning, 0, "backup", "backup-problem"},
	"VolumeNotRestored": {Warning, 5 * time.Minute, "volume", "backup-problem"},

	"RebuildDrillFailed":  {Warning, 0, "", "rebuild-drill"},
	"RebuildDrillSlow":    {Warning, 0, "", "rebuild-drill"},
	"RebuildDrillOverdue": {Warning, 20 * time.Minute, "", "rebuild-drill"},

	"SignalUnavailable":     {Warning, 30 * time.Second, "", "region-signal"},
	"SignalRejected":        {Warning, 0, "location", "region-signal"},
	"SignalLocationFailing": {Warning, 5 * time.Minute, "location", "region-signal"},

	"AllProbersUnreachable": {Critical, time.Minute, "", "health-is-not-observed"},
	"ProberUnreachable":     {Warning, time.Minute, "prober", "health-is-not-observed"},
	"ProberSuspect":         {Warning, time.Minute, "prober", "health-is-not-observed"},
	"ProbersAtCapacity":     {Warning, 5 * time.Minute, "", "health-is-not-observed"},

	"StoreFull":            {Critical, 0, "", "store-problem"},
	"StoreUnhealthy":       {Critical, 0, "", "store-problem"},
	"StoreUnreachable":     {Critical, 30 * time.Second, "", "store-problem"},
	"NoStandby":            {Warning, 5 * time.Minute, "", "other-alerts"},
	"UnreadableRecord":     {Warning, 0, "record", "store-problem"},
	"JobUnreadable":        {Warning, 0, "job", "store-problem"},
	"QueueCorrupt":         {Warning, 0, "queue", "store-problem"},
	"StoreRestored":        {Warning, 0, "", "store-restored"},
	"AddressReassigned":    {Warning, 0, "address successor", "store-restored"},
	"ScheduleRestored":     {Warning, 0, "job", "store-restored"},
	"RunSuspended":         {Warning, 0, "run", "store-restored"},
	"TasksSuspended":       {Warning, 0, "queue", "store-restored"},
	"JobLost":              {Warning, 0, "job", "store-restored"},
	"OrphanedRun":          {Warning, 0, "run", "store-restored"},
	"RestoreUnconfirmed":   {Critical, 0, "", "store-restored"},
	"RestrictionKept":      {Warning, 0, "object effect", "store-restored"},
	"RestorePending":       {Warning, 5 * time.Minute, "", "store-restored"},
	"RevocationsMissing":   {Critical, time.Minute, "", "store-restored"},
	"BucketUnavailable":    {Warning, time.Minute, "", "bucket-unavailable"},
	"AuditSealingFailed":   {Warning, time.Minute, "", "audit-log-problem"},
	"AuditRecordsDropped":  {Warning, 0, "", "audit-log-problem"},
	ReasonReceiverFailing:  {Warning, 0, "receiver", "alert-delivery-failing"},
	reasonTest:             {severity: Info, runbook: "other-alerts"},
	"EvidenceLimitReached": {severity: Info},
	"InstanceOverridden":   {severity: Info, subjects: "target"},
	"OverridePending":      {severity: Info, subjects: "override"},
	"DrillRunning":         {severity: Info},
	"NotLeader":            {severity: Info},
}

func classOf(reason alert.Reason) class {
	if c, ok := classes[reason]; ok {
		return c
	}
	return defaultClass
}
