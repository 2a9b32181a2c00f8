package migrate

import "strings"

var (
	contractFieldsFrom1 = names{
		"outByProbes": "probeFailureThreshold", "outByOutcomes": "errorRateThreshold", "degradeAt": "degradedThreshold",
		"leastByProbes": "minWeightOnProbeFailure", "leastByOutcomes": "minWeightOnErrors", "in": "recoveryThreshold",
		"worse": "outlierMargin", "returnAfter": "recoveryPeriod", "sufficient": "minRequestVolume",
		"silentAfter": "staleAfter", "silenceFails": "failWhenStale",
	}
	rulesFrom1 = names{
		"classes-disagree": "probes-overruled", "probers-differ": "probers-disagree", "unseen": "no-recent-evidence",
		"failing-some": "elevated-errors", "dependency": "dependency-degraded", "trial": "half-open",
		"probes-alone": "failing-probes-only", "gone": "exited", "lease-ended": "lease-expired", "held-out": "operator-ejected",
		"refused-to-probers": "probe-connection-refused", "refused-to-callers": "client-connection-refused",
		"says-draining": "self-reported-draining", "says-unready": "self-reported-unready", "failing-callers": "failing-requests",
		"silent-and-failing": "failing-without-probes", "silence-forbidden": "fail-when-stale",
	}
)

func discoveryFrom1(r *records) {
	r.renameKind("policy", "policychange")
	r.renameKind("governance", "policy")
	r.renameKind("external", "static")
	r.convert("policychange", policyChangeFrom1)
	r.convert("policy", func(o object) { o.child("guard").translate("mode", names{"honour": "honor"}) })
	r.convert("contract", contractFrom1)
	r.convert("transition", transitionFrom1)
	r.convert("drill", drillFrom1)
	r.convert("prober", func(o object) { delete(o, "targets") })
	r.convert("guard", func(o object) {
		for _, zone := range o.children("trips") {
			zone.rename(names{"kept": "retained"})
		}
	})
	for _, name := range r.names("static") {
		addOwner(r, name, "static")
	}
	r.convert("instance", func(o object) {
		instanceFrom1(o)
		if service := o.text("service"); o.text("source") == "lease" && r.get("desired", service) == nil {
			addOwner(r, service, "lease")
		}
	})
}

func contractFrom1(o object) {
	o.rename(contractFieldsFrom1)
	for _, dependency := range o.children("dependencies") {
		dependency.rename(names{"authority": "effect"})
	}
}

func instanceFrom1(o object) {
	switch o.text("source") {
	case "host":
		o["scope"] = o.text("host")
	case "lease":
		o["scope"] = o.text("by")
	case "external":
		o["source"], o["scope"] = "static", o.text("service")
	}
	delete(o, "by")
}

func transitionFrom1(o object) {
	o.rename(names{"why": "reason"})
	o.translate("fromRule", rulesFrom1)
	o.translate("rule", rulesFrom1)
	instanceFrom1(o.child("row"))

	state := o.child("state")
	state.rename(names{"Born": "RegisteredAt", "Judged": "EvaluatedAt", "Before": "Saved", "CleanSince": "HealthySince", "TrialSince": "HalfOpenSince"})
	if state.flag("Ready") {
		state["ReadyAt"] = state["RegisteredAt"]
	}
	state.translate("Rule", rulesFrom1)
	state.child("Saved").translate("Rule", rulesFrom1)
	state.child("Probes").rename(names{"Looks": "Total", "Bad": "Failed", "Waiting": "LastSuspect"})
	state.child("Self").rename(names{"WorstName": "WorstIndex"})
	state.child("Outcomes").rename(names{
		"Bad": "Failed", "LastBad": "LastFailure", "Shut": "LastRefusal", "Well": "LastHealthy", "Hurt": "Failing", "Charged": "CallerFault",
	})
}

func policyChangeFrom1(o object) {
	o.rename(names{"what": "kind"})
	contractFrom1(o.child("before"))
	var changes []any
	for _, line := range o.texts("changes") {
		changes = append(changes, fieldChangeFrom1(o.text("kind"), line))
	}
	o["changes"] = changes
}

// fieldChangeFrom1 parses "FIELD OLD → NEW" or, for a guard's decision, "GROUP in ZONE OLD → NEW".
func fieldChangeFrom1(kind, line string) object {
	unset := names{"none": "", "undecided": ""}
	left, after, _ := strings.Cut(line, " → ")
	field, before, _ := strings.Cut(left, " ")
	if kind == "guard" {
		zone, decision, _ := strings.CutLast(strings.TrimPrefix(before, "in "), " ")
		field, before = field+"/"+names{"its small zones": ""}.of(zone), decision
	}
	return object{"field": contractFieldsFrom1.of(field), "old": unset.of(before), "new": unset.of(after)}
}

func drillFrom1(o object) {
	o.rename(names{"length": "duration", "parties": "participants", "doubts": "warnings"})
	o.translate("state", names{"return": "recovery", "over": "finished"})
	verdict := o.child("verdict")
	verdict.rename(names{
		"Held": "Passed", "Against": "Violations", "Oldest": "MaxStaleness", "Returned": "RecoveryTime",
		"Asked": "RoutersChecked", "Silent": "MaxLastSeenAge",
	})
	messagesToAlerts(o, "warnings")
	messagesToAlerts(verdict, "Violations")
	messagesToAlerts(verdict, "Notes")
}

func messagesToAlerts(o object, field string) {
	list := o.list(field)
	for i, message := range list {
		list[i] = object{"Message": message}
	}
}
