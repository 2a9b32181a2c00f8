package condition

import "time"

// The conditions of gateways and hosts.
var (
	GatewayUnreachable = machines.declare(declaration{
		Reason: "GatewayUnreachable", Severity: Warning, Evident: true, Pages: true, Delay: time.Minute, Subjects: "gateway", Runbook: "gateway-problem",
		Text:    "A gateway is not reporting. Instances that it may route to keep running.",
		Details: "`gateway`",
		Advice:  "Check its log and clock. Restart it, or run `fairlead cluster gateways retire NAME`.",
	})
	GatewayDiskFull = machines.declare(declaration{
		Reason: "GatewayDiskFull", Severity: Warning, Delay: time.Minute, Subjects: "gateway", Runbook: "gateway-problem",
		Text:    "A gateway's disk is full, and it saves its routes in a 1 MiB reserve.",
		Details: "`gateway`",
		Advice:  "Free disk space.",
	})
	GatewayPersistFailed = machines.declare(declaration{
		Reason: "GatewayPersistFailed", Severity: Warning, Delay: time.Minute, Subjects: "gateway", Runbook: "gateway-problem",
		Text:    "A gateway cannot save its routes.",
		Details: "`gateway`, `error`",
		Advice:  "Check its data directory.",
	})
	GatewayRouteDrift = machines.declare(declaration{
		Reason: "GatewayRouteDrift", Severity: Warning, Delay: time.Minute, Subjects: "gateway", Runbook: "gateway-problem",
		Text:    "A gateway's routes differ from the published ones.",
		Details: "`gateway`, `count`",
		Advice:  "It reloads them automatically. Report a bug if this recurs.",
	})
	OrphanedService = machines.declare(declaration{
		Reason: "OrphanedService", Severity: Warning, Delay: time.Minute, Subjects: "service route", Runbook: "operator-action-needed",
		Text: "A service or pool is not in the store, but gateways route to it, or it has run since before a restore. Or a restore has lost " +
			"a route with protection, or a stricter version of a route.",
		Details: "`service` or `route`, optionally `gateways`",
		Advice:  "Deploy or delete the service, or apply or delete the route.",
	})
	DuplicateHost = machines.declare(declaration{
		Reason: "DuplicateHost", Severity: Warning, Pages: true, Subjects: "host", Runbook: "host-problem",
		Text:    "In the last ten minutes, the leader has refused a second process with a host's identity.",
		Details: "`host`, `address`, `duplicate`",
		Advice:  "Stop the copy, and delete its data directory.",
	})
	HostUnreachable = machines.declare(declaration{
		Reason: "HostUnreachable", Severity: Warning, Evident: true, Pages: true, SharesPage: true, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host is not reporting.",
		Details: "`host`",
		Advice: "Read its log, which names a [wrong clock](runbook.md#wrong-clock). Restart it or, if it is gone for good, run `fairlead " +
			"cluster hosts retire NAME`.",
	})
	HostClockSkew = machines.declare(declaration{
		Reason: "HostClockSkew", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "wrong-clock",
		Text:    "A host's clock differs from the leader's by about a minute or more.",
		Details: "`host`, `offset`",
		Advice:  "Check both clocks.",
	})
	StandbyClockSkew = machines.declare(declaration{
		Reason: "StandbyClockSkew", Severity: Warning, Pages: true, Delay: time.Minute, Subjects: "address", Runbook: "wrong-clock",
		Text:    "A standby's clock differs from the leader's by a minute or more. It is then the last to be elected.",
		Details: "`address`, `offset`",
		Advice:  "Check both clocks.",
	})
	ControlClockSkew = machines.declare(declaration{
		Reason: "ControlClockSkew", Severity: Warning, Delay: time.Minute, Runbook: "wrong-clock",
		Text: "The clocks of most hosts, and at least two, differ from the leader's in the same direction. Or the leader refuses hosts or " +
			"gateways whose certificates it issued in the future; this replaces their alerts of being unreachable.",
		Details: "`offset`, `count`",
		Advice:  "Correct the leader's clock.",
	})
	HostPartitioned = machines.declare(declaration{
		Reason: "HostPartitioned", Severity: Warning, Evident: true, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host reaches a gateway but not the control plane.",
		Details: "`host`, `gateway`",
		Advice:  "Check its process, then its network.",
	})
	HostRevoked = machines.declare(declaration{
		Reason: "HostRevoked", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host's identity is revoked.",
		Details: "`host`",
		Advice:  "Stop its processes, then retire it.",
	})
	HostUnhealthy = machines.declare(declaration{
		Reason: "HostUnhealthy", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text: "Instances or tasks fail on one host, and succeed on others. Their workloads avoid it for 30 minutes, or until its wrong clock " +
			"is corrected.",
		Details: "`host`, `workloads`",
		Advice:  "Check the host, or run `fairlead cluster hosts drain NAME`. After a repair, run `fairlead cluster hosts undrain NAME`.",
	})
	NamespaceDenied = machines.declare(declaration{
		Reason: "NamespaceDenied", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "kubernetes-runtime-problem",
		Text:    "A Kubernetes runtime was not allowed to read some of its namespaces when it started.",
		Details: "`host`, `namespaces`",
		Advice:  "Restore its Role and RoleBinding there.",
	})
	RuntimePaused = machines.declare(declaration{
		Reason: "RuntimePaused", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "kubernetes-runtime-problem",
		Text:    "A Kubernetes runtime cannot use its API server, so changes wait.",
		Details: "`host`, `cause`",
		Advice:  "Restore the API server or the permission.",
	})
	LogsNotMaintained = machines.declare(declaration{
		Reason: "LogsNotMaintained", Severity: Warning, Pages: true, SharesPage: true, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host cannot compress or delete the [logs](logs.md) of instances. After a loss of lines, the alert lasts 15 minutes.",
		Details: "`host`, `cause`",
		Advice:  "Check the disk and the permissions of its state directory.",
	})
	LogsNotConverted = machines.declare(declaration{
		Reason: "LogsNotConverted", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host cannot convert the logs of an earlier release, and keeps trying. Those that it can read are shown meanwhile.",
		Details: "`host`, `cause`",
		Advice:  "Free or repair its disk.",
	})
	LogsNotExported = machines.declare(declaration{
		Reason: "LogsNotExported", Severity: Warning, Pages: true, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host cannot reach its log collector, or that has rejected lines in the last 15 minutes.",
		Details: "`host`, `cause`",
		Advice:  "Check the collector, and `--otlp-logs-endpoint`.",
	})
	VolumeNearlyFull = machines.declare(declaration{
		Reason: "VolumeNearlyFull", Severity: Warning, Pages: true, Delay: 30 * time.Second, Subjects: "volume", Runbook: "host-problem",
		Text:    "A volume takes 90% of its [limit](volumes.md#size-and-limits).",
		Details: "`volume`, `host`, `cause`",
		Advice:  "Delete files, or raise the limit.",
	})
	DiskFilling = machines.declare(declaration{
		Reason: "DiskFilling", Severity: Warning, Pages: true, SharesPage: true, Delay: 30 * time.Second, Subjects: "host", Runbook: "host-problem",
		Text:    "A host's disk is nearly full, or [will fill](monitoring.md#disks) if it keeps growing.",
		Details: "`host`, `cause`",
		Advice:  "Find what grows, and free space.",
	})
	HostUnschedulable = machines.declare(declaration{
		Reason: "HostUnschedulable", Severity: Warning, Delay: 30 * time.Second, Subjects: "host", Runbook: "host-problem",
		Text:    "A host's disk is full or unusable, so it gets no new instances.",
		Details: "`host`, `cause`",
		Advice:  "Free space or inodes.",
	})
	LoopbackAddress = machines.declare(declaration{
		Reason: "LoopbackAddress", Severity: Warning, Delay: time.Minute, Subjects: "gateway", Runbook: "host-problem",
		Text:    "A gateway's `--host-listen` is a loopback address, and a host is on another machine.",
		Details: "`gateway`, `host`",
		Advice:  "[Give it a reachable one](../guides/second-server.md).",
	})
	VolumeDataLost = machines.declare(declaration{
		Reason: "VolumeDataLost", Severity: Warning, Pages: true, Delay: time.Minute, Subjects: "volume", Runbook: "host-problem",
		Text: "The host of a managed volume is retired, or no longer has its data. Or after a restore, another host has a copy that may be " +
			"newer.",
		Details: "`volume`, `host`, `cause`",
		Advice:  "[Follow the advice for its cause](volumes.md#back-up-restore-and-move).",
	})
	InvalidAssignment = machines.declare(declaration{
		Reason: "InvalidAssignment", Severity: Warning, Delay: time.Minute, Subjects: "host", Runbook: "host-problem",
		Text:    "A host reports instances without a valid assignment.",
		Details: "`host`",
		Advice:  "Check the control-plane log.",
	})
)

// The conditions of probers.
var (
	ProberUnreachable = probers.declare(declaration{
		Reason: "ProberUnreachable", Severity: Warning, Delay: time.Minute, Subjects: "prober", Runbook: "health-is-not-observed",
		Text:    "A prober is not reporting. One that was stopped with SIGTERM is removed instead, unless it is the last.",
		Details: "`prober`, `zone`, `duration`",
		Advice:  "Restart it.",
	})
	ProberSuspect = probers.declare(declaration{
		Reason: "ProberSuspect", Severity: Warning, Delay: time.Minute, Subjects: "prober", Runbook: "health-is-not-observed",
		Text: "One prober cannot reach most of its targets, or any in [one network](health-contract.md#suspect-probers), and no other signal " +
			"shows that they are down.",
		Details: "`prober`, `zone`, `cause`",
		Advice:  "Check its network.",
	})
	AllProbersUnreachable = probers.declare(declaration{
		Reason: "AllProbersUnreachable", Severity: Critical, Pages: true, Delay: time.Minute, Runbook: "health-is-not-observed",
		Text:    "No prober is reporting.",
		Details: "`probers`, `unknown`, `total`",
		Advice:  "Check the probers and their connection to the control plane.",
	})
	AllProbersSuspect = probers.declare(declaration{
		Reason: "AllProbersSuspect", Severity: Critical, Pages: true, Delay: time.Minute, Runbook: "health-is-not-observed",
		Text:    "Every prober that reports is [suspect](health-contract.md#suspect-probers).",
		Details: "`probers`",
		Advice:  "Check the network between the probers and the instances.",
	})
	ProbersAtCapacity = probers.declare(declaration{
		Reason: "ProbersAtCapacity", Severity: Warning, Delay: 5 * time.Minute, Runbook: "health-is-not-observed",
		Text:    "Some instances are not probed.",
		Details: "`instances`",
		Advice:  "Start more probers.",
	})
)
