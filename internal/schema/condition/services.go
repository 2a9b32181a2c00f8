package condition

import "time"

// The conditions of services and pools.
var (
	NoHealthyInstances = services.declare(declaration{
		Reason: "NoHealthyInstances", Severity: Critical, Evident: true, Pages: true, SharesPage: true, Delay: 10 * time.Second, Runbook: "no-healthy-instances",
		Text: "No instance is healthy, apart from overridden ones, or the view has been unintentionally empty for 5 s. Also: a revision with " +
			"traffic has been down for its ready timeout, or requests time out during a handover.",
		Details: "`service`, `instance`, `cause`; with an override, `target`, `requested_by`",
		Advice:  "Run `fairlead explain SERVICE` and check the logs, or run `fairlead discovery override remove`.",
	})
	NoInstances = services.declare(declaration{
		Reason: "NoInstances", Severity: Warning, Pages: true, SharesPage: true, Delay: time.Minute, Runbook: "no-healthy-instances",
		Text: "A service has no instances, or was deleted, and requests to it keep failing. Or it has none although it is exposed, or " +
			"Kubernetes or AWS lists it, and was not [scaled to zero](kubernetes.md) in Kubernetes.",
		Details: "`service`",
		Advice:  "Start some, stop its callers, or remove the annotation, tag or exposure.",
	})
	NoSourceMatches = services.declare(declaration{
		Reason: "NoSourceMatches", Severity: Critical, Pages: true, SharesPage: true, Delay: 10 * time.Second, Subjects: "source",
		Runbook: "no-healthy-instances",
		Text:    "No source with traffic has an instance, while ready pods or tasks have labels or a revision that no source selects.",
		Details: "`service`, `source`, `error`, `remedy`",
		Advice:  "Change what the source selects, or undo the rollout.",
	})
	LastInstanceRemoved = services.declare(declaration{
		Reason: "LastInstanceRemoved", Severity: Critical, Pages: true, SharesPage: true, Delay: 10 * time.Second, Runbook: "no-healthy-instances",
		Text: "The last leased, Kubernetes or AWS instance disappeared without a planned stop, or the last static or leased one was removed " +
			"within 15 s of a reported request. It clears after 15 minutes, when another is registered, or when you delete a discovered service.",
		Details: "`service`, `instance`, `cause`",
		Advice:  "Run `fairlead discovery history SERVICE`.",
	})
	GuardTripped = services.declare(declaration{
		Reason: "GuardTripped", Severity: Critical, Pages: true, SharesPage: true, Delay: 30 * time.Second, Runbook: "fraction-guard-tripped",
		Text:    "Too few instances are healthy, so the fraction guard applies.",
		Details: "`service`, `groups`, `mode`",
		Advice:  "Run `fairlead instances SERVICE`. In `hold` mode, decide with `fairlead discovery guard`.",
	})
	InstanceQuarantined = services.declare(declaration{
		Reason: "InstanceQuarantined", Severity: Warning, Pages: true, Subjects: "instance", Runbook: "instance-quarantined",
		Text:    "An instance is kept out of rotation because it is flapping. At most 10 per service are reported.",
		Details: "`service`, `instance`, `duration`",
		Advice:  "Run `fairlead discovery flaps SERVICE`.",
	})
	HealthUnknown = services.declare(declaration{
		Reason: "HealthUnknown", Severity: Warning, Delay: time.Minute, Runbook: "health-is-not-observed",
		Text:    "Instances have no recent health data. Their routing is unchanged.",
		Details: "`service`, `unknown`, `total`",
		Advice:  "Check the probers and hosts.",
	})
	HighErrorRate = services.declare(declaration{
		Reason: "HighErrorRate", Severity: Critical, Pages: true, SharesPage: true, Delay: 40 * time.Second, Runbook: "requests-are-failing",
		Text:    "Clearly [more requests fail than usual](monitoring.md#error-rates).",
		Details: "`percent`, `service`; `usual_percent`, once that is known",
		Advice:  "Run `fairlead explain SERVICE`.",
	})
	RouteFailing = services.declare(declaration{
		Reason: "RouteFailing", Severity: Warning, Delay: 30 * time.Second, Runbook: "requests-are-failing",
		Text:    "Some instances [fail a named route](health-contract.md#health-per-route).",
		Details: "`route`, `failing`, `total`, `percent`, `dependency`, `effect`, `service`",
		Advice:  "Run `fairlead explain SERVICE`, and check the route's dependencies.",
	})
	InstanceAvoided = services.declare(declaration{
		Reason: "InstanceAvoided", Severity: Warning, Delay: 30 * time.Second, Runbook: "instance-avoided",
		Text:    "A node proxy, a resolver or an identified Envoy avoids an instance that fails, hangs or is slow, and no other client has confirmed that.",
		Details: "`instance`, `name`, `service`",
		Advice:  "Run `fairlead explain SERVICE/INSTANCE`. Restart the instance, or remove it with an override.",
	})
	InstanceFailing = services.declare(declaration{
		Reason: "InstanceFailing", Severity: Warning, Delay: 30 * time.Second, Runbook: "requests-are-failing",
		Text:    "An instance was ejected because its requests fail, and has not passed a recovery test since.",
		Details: "`instance`, `count`, `service`",
		Advice:  "Run `fairlead explain SERVICE/INSTANCE`, and check its logs.",
	})
	SlowInstance = services.declare(declaration{
		Reason: "SlowInstance", Severity: Warning, Delay: 5 * time.Minute, Runbook: "slow-instance",
		Text:    "An instance has a reduced weight, or is ejected, because it responds more slowly than the others of its revision.",
		Details: "`instance`, `revision`, `cause`, `count`, `service`",
		Advice:  "Run `fairlead explain SERVICE/INSTANCE`, and check its host.",
	})
	TrafficChangeFailed = services.declare(declaration{
		Reason: "TrafficChangeFailed", Severity: Warning, Runbook: "release-problem",
		Text:    "A `rollback` or `traffic` command failed, so the traffic has not moved.",
		Details: "`service`, `traffic`, `error`",
		Advice:  "Run `fairlead retry SERVICE` or `fairlead abort SERVICE`.",
	})
	ReleaseRolledBack = services.declare(declaration{
		Reason: "ReleaseRolledBack", Severity: Warning, Pages: true, Subjects: "revision", Runbook: "release-problem",
		Text: "A new revision was rolled back automatically, or its rollback or abort has failed. It fires until the next deploy, retry or " +
			"abort.",
		Details: "`revision`, `baseline`, `cause`",
		Advice:  "Run `fairlead explain SERVICE`.",
	})
	TemplateFailed = services.declare(declaration{
		Reason: "TemplateFailed", Severity: Warning, Pages: true, Subjects: "revision", Runbook: "release-problem",
		Text: "A Kubernetes Deployment's new pod template has failed. It fires until the template's pods are gone or, if Fairlead undid " +
			"the rollout, until the next one, for an hour at most.",
		Details: "`revision`, `baseline`, `cause`, `deployment`",
		Advice:  "Run `kubectl rollout undo` unless Fairlead has, and correct the manifest.",
	})
	ReleaseLive = services.declare(declaration{
		Reason: "ReleaseLive", Severity: Info, Subjects: "revision",
		Text:    "Another revision has all of the traffic. It is not listed, and only [chat and mail](monitoring.md#releases) are told.",
		Details: "`revision`, `deployed_by`",
		Advice:  "None.",
	})
	ReleaseFailed = services.declare(declaration{
		Reason: "ReleaseFailed", Severity: Info, Subjects: "revision",
		Text:    "A deploy has failed. It is not listed, and only [chat and mail](monitoring.md#releases) are told.",
		Details: "`revision`, `cause`, `service`",
		Advice:  "Run `fairlead explain SERVICE`.",
	})
	BothRevisionsFailing = services.declare(declaration{
		Reason: "BothRevisionsFailing", Severity: Warning, Subjects: "revision", Runbook: "release-problem",
		Text:    "A new revision and its baseline both fail, so it is neither promoted nor rolled back.",
		Details: "`revision`, `baseline`, `cause`",
		Advice:  "Check shared dependencies.",
	})
	RegressionSuspected = services.declare(declaration{
		Reason: "RegressionSuspected", Severity: Warning, Pages: true, SharesPage: true, Delay: 30 * time.Second, Subjects: "revision",
		Runbook: "release-problem",
		Text: "A new revision does worse than its baseline used to, and a comparison is running, inconclusive or impossible. Or it is only " +
			"slower, or answers far more requests with 4xx.",
		Details: "`revision`, `baseline`, `cause`",
		Advice:  "Run `fairlead rollback SERVICE` if the release is at fault.",
	})
	ReleaseBreaksCaller = services.declare(declaration{
		Reason: "ReleaseBreaksCaller", Severity: Warning, Pages: true, Subjects: "revision", Runbook: "release-problem",
		Text:    "An experiment has shown that a new revision makes a service of another owner fail. It fires for both services.",
		Details: "`callee`, `caller`, `revision`, `baseline`",
		Advice:  "Roll the callee back, or fix the caller.",
	})
	CanaryInconclusive = services.declare(declaration{
		Reason: "CanaryInconclusive", Severity: Warning, Subjects: "revision", Runbook: "release-problem",
		Text:    "A canary step timed out without enough evidence, or with a gate that cannot be evaluated, and waits.",
		Details: "`revision`, `baseline`, `cause`",
		Advice:  "Run `fairlead promote` or `fairlead abort`.",
	})
	ClientsFailing = services.declare(declaration{
		Reason: "ClientsFailing", Severity: Warning, Delay: time.Minute, Runbook: "requests-are-failing",
		Text:    "Some clients fail on all instances while others succeed.",
		Details: "`clients`",
		Advice:  "Check those clients and their network.",
	})
	SpillingToRegion = services.declare(declaration{
		Reason: "SpillingToRegion", Severity: Warning, Delay: 30 * time.Second, Runbook: "spilling-to-another-region",
		Text:    "Requests go to another region because too few instances are healthy.",
		Details: "`share`, `regions`, `healthy`",
		Advice:  "Run `fairlead explain SERVICE`.",
	})
	FailoverUnavailable = services.declare(declaration{
		Reason: "FailoverUnavailable", Severity: Warning, Delay: 5 * time.Minute, Runbook: "spilling-to-another-region",
		Text: "A region in the service's policy is not a peer, does not export or expose the service, has no reachable gateway, or refuses " +
			"at least half of its requests.",
		Details: "`cause`",
		Advice:  "Follow the message.",
	})
	ExportNotExposed = services.declare(declaration{
		Reason: "ExportNotExposed", Severity: Warning, Delay: time.Minute, Subjects: "service", Runbook: "spilling-to-another-region",
		Text:    "Gateways do not serve an exported service, so peers cannot fail over to it. This is an alert of the cluster.",
		Details: "`service`, `regions`",
		Advice:  "Run `fairlead expose SERVICE --visibility cluster-local`.",
	})
	RemovalUnconfirmed = services.declare(declaration{
		Reason: "RemovalUnconfirmed", Severity: Warning, Delay: 2 * time.Minute, Runbook: "source-failing",
		Text:    "A source stopped listing many instances at once.",
		Details: "`missing`, `total`, `scopes`",
		Advice:  "Run `fairlead discovery diff`.",
	})
	NameNotResolved = services.declare(declaration{
		Reason: "NameNotResolved", Severity: Warning, Delay: 2 * time.Minute, Runbook: "source-failing",
		Text:    "The lookup of a static endpoint's DNS name failed; see `fairlead_discovery_unresolved_names`. Its last addresses stay in use.",
		Details: "`cause`, `count`",
		Advice:  "Check the records, and the control plane's DNS servers.",
	})
	SlowPropagation = services.declare(declaration{
		Reason: "SlowPropagation", Severity: Warning, Runbook: "slow-propagation",
		Text:    "Clients are slow to acknowledge removed instances.",
		Details: "`cause`",
		Advice:  "Run `fairlead discovery clients SERVICE`.",
	})
	SinkOutOfSync = services.declare(declaration{
		Reason: "SinkOutOfSync", Severity: Warning, Delay: time.Minute, Subjects: "sink", Runbook: "sink-out-of-sync",
		Text: "A [sink](sinks.md#solve-problems) has had a problem for 30 s. If its service has no endpoints, this is an alert of the " +
			"cluster.",
		Details: "`sink`, `service`, `cause`, `error`, `remedy`",
		Advice:  "Follow the remedy; see `fairlead get sinks`.",
	})
	InstancesUnsupervised = services.declare(declaration{
		Reason: "InstancesUnsupervised", Severity: Warning, Evident: true, Delay: 2 * time.Minute, Runbook: "host-problem",
		Text:    "Instances are on unreachable hosts.",
		Details: "`unreachable`, `total`",
		Advice:  "Run `fairlead get hosts`.",
	})
	InstanceOverridden = services.declare(declaration{
		Reason: "InstanceOverridden", Severity: Info, Subjects: "target",
		Text:    "An [override](overrides.md) is in effect.",
		Details: "`target`, `requested_by`, `approved_by`, `cause`, `expires_at`",
		Advice:  "None, or run `fairlead discovery override remove`.",
	})
	OverridePending = services.declare(declaration{
		Reason: "OverridePending", Severity: Info, Subjects: "override",
		Text:    "An override awaits approval.",
		Details: "`override`, `target`, `requested_by`, `cause`, `duration`, `expires_at`",
		Advice:  "Run `fairlead discovery override approve` or `remove`.",
	})
	PodsPending = services.declare(declaration{
		Reason: "PodsPending", Severity: Warning, Evident: true, Delay: 2 * time.Minute, Subjects: "revision", Runbook: "kubernetes-runtime-problem",
		Text:    "Kubernetes cannot start a pod of a deployed revision.",
		Details: "`revision`, `error`",
		Advice:  "[Remove the obstacle](deploys.md#pods-that-do-not-start).",
	})
	PlacementBlocked = services.declare(declaration{
		Reason: "PlacementBlocked", Severity: Warning, Evident: true, Delay: 2 * time.Minute, Runbook: "not-enough-capacity",
		Text:    "The instances that a service must add or move do not all fit on the hosts.",
		Details: "`error`",
		Advice:  "Add a host, or [free memory](instances.md#placement).",
	})
	ScalingLimited = services.declare(declaration{
		Reason: "ScalingLimited", Severity: Warning, Delay: 5 * time.Minute, Subjects: "revision", Runbook: "not-enough-capacity",
		Text:    "An autoscaled revision has had fewer instances than its demand needs for a minute.",
		Details: "`service`, `revision`, `cause`, `count`, `needed`, `demand`",
		Advice:  "See [the cause](autoscaling.md#how-the-count-is-chosen).",
	})
	ConcurrencySaturated = services.declare(declaration{
		Reason: "ConcurrencySaturated", Severity: Warning, Delay: 2 * time.Minute, Runbook: "not-enough-capacity",
		Text:    "Requests are queued or rejected because all instances are busy.",
		Details: "`requests`, `gateways`, `service`",
		Advice:  "Add instances or raise `--concurrency`.",
	})
	UpgradesSaturated = services.declare(declaration{
		Reason: "UpgradesSaturated", Severity: Warning, Delay: 2 * time.Minute, Runbook: "not-enough-capacity",
		Text:    "All instances have a gateway's maximum number of WebSockets.",
		Details: "`gateways`, `service`",
		Advice:  "Add instances or raise `--max-upgrades`.",
	})
	TCPPortUnavailable = services.declare(declaration{
		Reason: "TCPPortUnavailable", Severity: Warning, Delay: 2 * time.Minute, Subjects: "gateway", Runbook: "requests-are-failing",
		Text:    "A gateway cannot listen on the service's [TCP port](gateway.md#publish-a-tcp-service).",
		Details: "`gateway`, `port`, `error`",
		Advice:  "Free the port, add it to `--tcp-ports`, or choose another.",
	})
	MTLSHandshakeFailed = services.declare(declaration{
		Reason: "MTLSHandshakeFailed", Severity: Warning, Delay: 2 * time.Minute, Subjects: "gateway", Runbook: "requests-are-failing",
		Text:    "A gateway could not establish mTLS with an instance in the last minute.",
		Details: "`gateway`, `instance`, `cause`, `error`",
		Advice:  "See [the cause](mtls.md#find-the-cause-of-a-failure).",
	})
	NeedsOperator = services.declare(declaration{
		Reason: "NeedsOperator", Severity: Warning, Pages: true, Delay: time.Minute, Runbook: "operator-action-needed",
		Text:    "The controller cannot resolve a problem by itself.",
		Details: "`service`",
		Advice:  "Follow the message; see `fairlead explain SERVICE`.",
	})
	InstancesCrashing = services.declare(declaration{
		Reason: "InstancesCrashing", Severity: Warning, Evident: true, Delay: time.Minute, Runbook: "no-healthy-instances",
		Text:    "Some instances of a service keep exiting, while others serve.",
		Details: "`service`, `revision`, `count`, `total`",
		Advice:  "Run `fairlead logs SERVICE --previous`.",
	})
	CrashLoop = services.declare(declaration{
		Reason: "CrashLoop", Severity: Warning, Evident: true, Pages: true, SharesPage: true, Delay: time.Minute, Runbook: "jobs-or-workers-failing",
		Text:    "Instances of a worker pool keep exiting.",
		Details: "`service`, `revision`, `count`, `total`",
		Advice:  "Run `fairlead logs POOL --previous`.",
	})
)

// The conditions of sources.
var (
	SourceFailing = sources.declare(declaration{
		Reason: "SourceFailing", Severity: Warning, Pages: true, Delay: time.Minute, Subjects: "source", Runbook: "source-failing",
		Text:    "A Kubernetes or AWS source cannot be read. Its instances stay registered.",
		Details: "`source`, `cause`",
		Advice:  "Run `fairlead get sources` for the remedy.",
	})
	ControllerFailing = sources.declare(declaration{
		Reason: "ControllerFailing", Severity: Warning, Pages: true, Delay: time.Minute, Subjects: "source", Runbook: "source-failing",
		Text:    "The [controller](controller.md) cannot follow its cluster, or lacks a permission, so edits there may have no effect.",
		Details: "`source`, `cause`, `error`",
		Advice:  "Run `fairlead get sources` for the remedy.",
	})
	BackendUnresolved = sources.declare(declaration{
		Reason: "BackendUnresolved", Severity: Warning, Pages: true, Delay: time.Minute, Runbook: "requests-are-failing",
		Text:    "A [route in Kubernetes](controller.md) gives traffic to a Service that does not exist, or that it may not use.",
		Details: "`routes`",
		Advice:  "Correct its `backendRefs`, or add the Service or `ReferenceGrant`.",
	})
	RevisionBypassed = sources.declare(declaration{
		Reason: "RevisionBypassed", Severity: Warning, Delay: time.Minute, Runbook: "store-problem",
		Text: "A revision with a share of the traffic lost all healthy instances while the store was unavailable. The service's other " +
			"revisions serve its share until it has one again.",
		Details: "`revisions`",
		Advice:  "Repair the store. A canary is then rolled back.",
	})
	SourceUnavailable = sources.declare(declaration{
		Reason: "SourceUnavailable", Severity: Warning, Delay: time.Minute, Runbook: "no-healthy-instances",
		Text:    "One of a service's [sources](sources.md) has a share of the traffic, but no healthy instance.",
		Details: "`sources`",
		Advice:  "Run `fairlead instances SERVICE`, or move the traffic with `fairlead traffic`.",
	})
	SourceProblem = sources.declare(declaration{
		Reason: "SourceProblem", Severity: Warning, Delay: 5 * time.Minute, Subjects: "source subject", Runbook: "source-failing",
		Text:    "Part of a source is ignored, such as a service whose name is taken.",
		Details: "`source`, `subject`, `cause`, `error`",
		Advice:  "Run `fairlead get sources` for the remedy.",
	})
)
