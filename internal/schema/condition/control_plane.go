package condition

import "time"

// The conditions of the control plane.
var (
	NotLeader = controlPlane.declare(declaration{
		Reason: "NotLeader", Severity: Info,
		Text:    "A standby replica served the request.",
		Details: "`leader`",
		Advice:  "Check the leader and the store.",
	})
	AlertReceiverFailing = controlPlane.declare(declaration{
		Reason: "AlertReceiverFailing", Severity: Warning, Pages: true, Subjects: "receiver", Runbook: "alert-delivery-failing",
		Text:    "Requests to a receiver have failed for a minute. Shown only by `fairlead alerts`.",
		Details: "`receiver`, `address`, `error`",
		Advice:  "Run `fairlead alerts test NAME`.",
	})
	DrillRunning = controlPlane.declare(declaration{
		Reason: "DrillRunning", Severity: Info,
		Text:   "A drill has suspended the control plane.",
		Advice: "Wait, or run `fairlead cluster drill end`.",
	})
	PeerDisconnected = controlPlane.declare(declaration{
		Reason: "PeerDisconnected", Severity: Warning, Delay: time.Minute, Subjects: "peer", Runbook: "peer-region-disconnected",
		Text:    "No updates have arrived from a [peer region](regions.md) for 15 s.",
		Details: "`peer`, `error`, `age`",
		Advice:  "Run `fairlead get peers` in both regions.",
	})
	PeerRejected = controlPlane.declare(declaration{
		Reason: "PeerRejected", Severity: Warning, Subjects: "peer", Runbook: "peer-region-disconnected",
		Text:    "A peer region has removed this region.",
		Details: "`peer`",
		Advice:  "Remove the peer, and peer again if needed.",
	})
	StoreFull = controlPlane.declare(declaration{
		Reason: "StoreFull", Severity: Critical, Pages: true, Runbook: "store-problem",
		Text:   "The store's disk is full.",
		Advice: "Free disk space.",
	})
	StoreUnhealthy = controlPlane.declare(declaration{
		Reason: "StoreUnhealthy", Severity: Critical, Pages: true, Runbook: "store-problem",
		Text:    "The store reports a fault, such as replaced files.",
		Details: "`error`",
		Advice:  "Follow the message.",
	})
	NoStandby = controlPlane.declare(declaration{
		Reason: "NoStandby", Severity: Warning, Pages: true, Delay: 5 * time.Minute, Runbook: "other-alerts",
		Text: "The leader has lost its last standby. Replicas are not declared, so the alert ends after a day or when the leader restarts, " +
			"and none reports the loss of one standby of several.",
		Details: "`since`",
		Advice:  "Start a standby, or check its log.",
	})
	StoreUnreachable = controlPlane.declare(declaration{
		Reason: "StoreUnreachable", Severity: Critical, Pages: true, Delay: 30 * time.Second, Runbook: "store-problem",
		Text: "The leader has been unable to write to the store for 5 s, or for up to 30 s if it is short of CPU time. Views are still " +
			"updated. `cluster info` and `cluster doctor` also show it if a query takes over 3 s.",
		Details: "`duration` or `error`",
		Advice:  "Check the database.",
	})
	UnreadableRecord = controlPlane.declare(declaration{
		Reason: "UnreadableRecord", Severity: Warning, Subjects: "record", Runbook: "store-problem",
		Text:    "A stored record is invalid.",
		Details: "`record`; `error` or `service`",
		Advice:  "Correct or remove the record.",
	})
	StoreRestored = controlPlane.declare(declaration{
		Reason: "StoreRestored", Severity: Warning, Runbook: "store-restored",
		Text:    "A peer has newer state than the store.",
		Details: "`peer`; `epoch` and `peer_epoch`, or `commit` and `peer_commit`",
		Advice:  "Reapply changes made after the backup.",
	})
	RestoreUnconfirmed = controlPlane.declare(declaration{
		Reason: "RestoreUnconfirmed", Severity: Critical, Pages: true, Runbook: "store-restored",
		Text:    "After a restore, tokens, public services or exclusive instances [wait for a confirmation](backup.md#access-after-a-restore).",
		Details: "`waiting`",
		Advice:  "Repeat later restrictions, and run `fairlead cluster confirm`.",
		Scoped:  "After a restore, public services and exclusive instances may wait for a confirmation.",
	})
	RestrictionKept = controlPlane.declare(declaration{
		Reason: "RestrictionKept", Severity: Warning, Subjects: "object effect", Runbook: "store-restored",
		Text:    "A gateway had a stricter setting than the restored store, which now has it too. The alert lasts a day.",
		Details: "`object`, `effect`",
		Advice:  "If that is not intended, change it back.",
		Scoped:  "A gateway had a stricter setting than the restored store, which now has it too.",
	})
	AddressReassigned = controlPlane.declare(declaration{
		Reason: "AddressReassigned", Severity: Warning, Subjects: "address successor", Runbook: "store-restored",
		Text: "A restore has taken a host name or TCP port from a service or route, and another has it, a shorter path or a wildcard for it. " +
			"A route's rules and listeners may match only some of the requests, or none. The alert lasts at most a day after the previous " +
			"one lost it.",
		Details: "`address`, `previous`, `successor`",
		Advice:  "If that is not intended, add it to the previous one again. If that is refused, first remove it from the successor.",
		Scoped:  "The restore has moved {address} between this service and another service or route.",
	})
	ScheduleRestored = controlPlane.declare(declaration{
		Reason: "ScheduleRestored", Severity: Warning, Subjects: "job", Runbook: "store-restored",
		Text:    "A restore suspended a job's schedule.",
		Details: "`job`",
		Advice:  "Run `fairlead job resume JOB` or `fairlead job suspend JOB`.",
	})
	RunSuspended = controlPlane.declare(declaration{
		Reason: "RunSuspended", Severity: Warning, Subjects: "run", Runbook: "store-restored",
		Text:    "A restore suspended an open run.",
		Details: "`run`, `job`",
		Advice:  "Run `fairlead job resume JOB` or `fairlead job cancel RUN`.",
	})
	TasksSuspended = controlPlane.declare(declaration{
		Reason: "TasksSuspended", Severity: Warning, Subjects: "queue", Runbook: "store-restored",
		Text:    "A restore marked a queue's unfinished tasks as failed.",
		Details: "`queue`, `tasks`",
		Advice:  "[Requeue or purge them](jobs.md#handle-failed-tasks).",
	})
	JobLost = controlPlane.declare(declaration{
		Reason: "JobLost", Severity: Warning, Subjects: "job", Runbook: "store-restored",
		Text:    "The store that a restore replaced had a job that the backup lacks. The alert lasts a day.",
		Details: "`job`",
		Advice:  "Deploy the job again.",
	})
	OrphanedRun = controlPlane.declare(declaration{
		Reason: "OrphanedRun", Severity: Warning, Subjects: "run", Runbook: "store-restored",
		Text:    "A run from after the backup was cut short. The alert lasts an hour.",
		Details: "`run`, `job`",
		Advice:  "Deploy and run the job again.",
	})
	RestorePending = controlPlane.declare(declaration{
		Reason: "RestorePending", Severity: Warning, Delay: 5 * time.Minute, Runbook: "store-restored",
		Text:    "Restored revisions are not ready yet, or an exclusive one waits for a host or its disk.",
		Details: "`services`, `service`, optionally `host`",
		Advice:  "Run `fairlead explain SERVICE`.",
		Scoped:  "Some restored revisions are not ready yet.",
	})
	RevocationsMissing = controlPlane.declare(declaration{
		Reason: "RevocationsMissing", Severity: Critical, Pages: true, Delay: time.Minute, Runbook: "store-restored",
		Text:    "A peer enforces revocations that the control plane lacks.",
		Details: "`count`, `peer`, `identities`",
		Advice:  "Run `fairlead identity revoke --force` for each.",
		Scoped:  "The control plane lacks some revocations, probably after a restore.",
	})
	BackupFailed = controlPlane.declare(declaration{
		Reason: "BackupFailed", Severity: Warning, Pages: true, Subjects: "backup", Runbook: "backup-problem",
		Text:    "The last attempt at a [scheduled backup](backup.md#schedule-backups) failed.",
		Details: "`backup`, `error`, `advice`, `next`; `volumes`, if only their backup commands failed",
		Advice:  "Correct the cause, and run `fairlead cluster backup backup/NAME`.",
		Scoped:  "The scheduled backup of a volume that this workload mounts has failed.",
	})
	BackupMissed = controlPlane.declare(declaration{
		Reason: "BackupMissed", Severity: Warning, Pages: true, Delay: time.Minute, Subjects: "backup", Runbook: "backup-problem",
		Text:    "A scheduled backup is late by an hour, plus twice the time that the last one took.",
		Details: "`backup`, `due`",
		Advice:  "Run `fairlead status backup/NAME`.",
	})
	BackupDrillFailed = controlPlane.declare(declaration{
		Reason: "BackupDrillFailed", Severity: Warning, Pages: true, Subjects: "backup", Runbook: "backup-problem",
		Text:    "The latest backup could not be restored into scratch space.",
		Details: "`backup`, `error`, `advice`",
		Advice:  "If the repository is damaged, set another `to`.",
		Scoped:  "The latest scheduled backup could not be restored in a drill.",
	})
	VolumeNotRestored = controlPlane.declare(declaration{
		Reason: "VolumeNotRestored", Severity: Warning, Pages: true, Delay: 5 * time.Minute, Subjects: "volume", Runbook: "backup-problem",
		Text:    "A volume of a restored backup [has yet to return](backup.md#how-volumes-return).",
		Details: "`volume`, `cause`",
		Advice:  "Point the host that it names at this control plane, or retire that host if it is lost.",
		Scoped:  "Volume {volume} has yet to return from the restored backup.",
	})
	RebuildDrillFailed = controlPlane.declare(declaration{
		Reason: "RebuildDrillFailed", Severity: Warning, Runbook: "rebuild-drill",
		Text:    "The last conclusive [rebuild drill](recompute.md) did not reproduce the live verdicts.",
		Details: "`started`, `differences`, `compared`",
		Advice:  "Run `fairlead cluster drill list`.",
	})
	RebuildDrillSlow = controlPlane.declare(declaration{
		Reason: "RebuildDrillSlow", Severity: Warning, Runbook: "rebuild-drill",
		Text:    "The last conclusive rebuild drill took more than five minutes.",
		Details: "`started`, `duration`, `objective`",
		Advice:  "Check the store, the bucket and the leader's CPU.",
	})
	RebuildDrillOverdue = controlPlane.declare(declaration{
		Reason: "RebuildDrillOverdue", Severity: Warning, Delay: 20 * time.Minute, Runbook: "rebuild-drill",
		Text:    "No rebuild drill was conclusive within three hours of being due.",
		Details: "`due`",
		Advice:  "Run `fairlead cluster drill rebuild`.",
	})
	BucketUnavailable = controlPlane.declare(declaration{
		Reason: "BucketUnavailable", Severity: Warning, Delay: time.Minute, Runbook: "bucket-unavailable",
		Text:    "Evidence and history cannot be archived.",
		Details: "`duration`, `error`, `pending`, `dropped`, `transitions`, `remedy`",
		Advice:  "Check the bucket's permissions and free space, or see [S3](s3.md#troubleshoot).",
	})
	ArtifactLimitExceeded = controlPlane.declare(declaration{
		Reason: "ArtifactLimitExceeded", Severity: Warning, Delay: 3 * time.Minute, Runbook: "other-alerts",
		Text:    "The uploads that workloads need to run or to roll back exceed `--max-artifacts`, although older revisions have been deleted.",
		Details: "`used`, `limit`",
		Advice:  "Raise the limit, or push images to a registry.",
	})
	AuditSealingFailed = controlPlane.declare(declaration{
		Reason: "AuditSealingFailed", Severity: Warning, Delay: time.Minute, Runbook: "audit-log-problem",
		Text:    "Audit records have not been moved to the bucket for a minute. They wait in the store.",
		Details: "`records`, `error`",
		Advice:  "Check the bucket's permissions and free space; see the [audit log](audit.md#outages-and-restores).",
	})
	AuditRecordsDropped = controlPlane.declare(declaration{
		Reason: "AuditRecordsDropped", Severity: Warning, Runbook: "audit-log-problem",
		Text:    "This replica lost records of calls that changed nothing, because the store failed.",
		Details: "`records`",
		Advice:  "Repair the store, and then restart the replica to clear the alert.",
	})
	EvidenceLimitReached = controlPlane.declare(declaration{
		Reason: "EvidenceLimitReached", Severity: Info,
		Text:    "The size limit has deleted evidence before the end of its retention period.",
		Details: "`retained`, `configured`, `limit`",
		Advice:  "Increase `--max-evidence`, or reduce `--evidence-retention`.",
	})
	EvidenceShed = controlPlane.declare(declaration{
		Reason: "EvidenceShed", Severity: Warning, Delay: 5 * time.Minute, Runbook: "slow-propagation",
		Text: "The leader is behind, or a relay sends too much, so some request outcomes are discarded. Exits, probes and refused " +
			"connections still count.",
		Advice: "Give the control plane more CPU.",
	})
	ViewUpdatesDelayed = controlPlane.declare(declaration{
		Reason: "ViewUpdatesDelayed", Severity: Warning, Delay: 5 * time.Minute, Runbook: "slow-propagation",
		Text:    "Endpoint additions and planned removals are delayed.",
		Details: "`delay`, `cause`",
		Advice:  "Check control-plane load and slow clients.",
	})
	TestAlert = controlPlane.declare(declaration{
		Reason: "TestAlert", Severity: Info, Runbook: "other-alerts",
		Text:    "An operator has run `fairlead alerts test`. Only that receiver gets it.",
		Details: "`receiver`",
		Advice:  "None.",
	})
)
