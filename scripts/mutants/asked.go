package main

const (
	settingGo = "internal/deploy/service/desired_setting.go"
	clocksGo  = "internal/deploy/controller/world.go"
	verbsGo   = "internal/deploy/service/desired_verbs.go"
)

// asked are the rules of what somebody asks for while something else is in the way.
func asked() []mutant {
	return []mutant{
		{
			"what is asked beside a release comes into force with it", settingGo,
			"return d.with(d.Before)\n\t}\n\treturn d\n}\n\n// Stands", "return d\n\t}\n\treturn d\n}\n\n// Stands", inControl, "TestDeploy_SettingsApplyOnlyWithTheRelease",
		},
		{
			"an undo that waits is tried at once for a later intent", clocksGo,
			"if w.undo && generation > w.wanted {", "if false {", inControl, "TestDeploy_NewReleaseSkipsUndoBackoff",
		},
		{
			"what serves is looked after while a deploy is paused", planGo,
			"continue // a person holds it, and what serves is looked after meanwhile", "return Work{}, true", inControl, "TestPause_ServingRevisionIsStillMaintained",
		},
		{
			"history is erased before the next deploy begins", repairGo,
			"if trim := s.planTrim(w); trim.Kind != WorkNone {", "if trim := s.planTrim(w); false {", inControl, "TestEvents_BoundedUnderSupersededDeploys",
		},
		{
			"a rollback goes to what still serves beside the newest", verbsGo,
			"percent > 0 {\n\t\treason", "false {\n\t\treason", inService, "TestChooseRollback_SelectsPreviousRevision",
		},
	}
}

// processes are the rules of hosts and gateways that deployments rest on.
func processes() []mutant {
	return []mutant{
		{
			"what may have been executed is sent again only where it is idempotent", "internal/dataplane/gateway/attempt.go",
			"may := untouched || x.idempotent()", "may := true", inGateway, "TestRetry_OnlyIdempotentRequests",
		},
		{
			"a request is sent again twice at most", "internal/dataplane/gateway/attempt.go",
			"within := x.resends+1-x.unsent <= maxResends && x.unsent <= maxUnsent", "within := true", inGateway, "TestRetry_AtMostTwice",
		},
		{
			"a port rests before it is given away again", "internal/deploy/host/ports.go",
			"return !p.now().Before(e.Until)", "return true", inHost, "TestClaim_HonorsReuseDelay",
		},
		{
			"a credit belongs to one gateway at a time", "internal/deploy/host/credits.go",
			"func (p *purse) free() int { return p.size - p.held() }", "func (p *purse) free() int { return p.size }", inHost, "TestLedger_CreditHasOneOwner",
		},
		{
			"an instance is live only by a socket of its own", "internal/deploy/host/look.go",
			"\t\tif !ok {\n\t\t\tcontinue\n\t\t}\n\t\taddrs", "\t\tif false && !ok {\n\t\t\tcontinue\n\t\t}\n\t\taddrs", inHost, "TestMatchSockets_RequiresOwnSocket",
		},
		{
			"a process that began at another time is not the instance", "internal/deploy/host/session.go",
			"p.start != start ||", "false ||", inHost, "TestAdopt_IgnoresReusedPID",
		},
		{
			"a process of another life of the machine is not the instance", "internal/deploy/host/adopt.go",
			"r.Boot == h.boot && r.Pid", "r.Pid", inHost, "TestAdopt_IgnoresReusedPID",
		},
		{
			"a guessed environment is not confirmed by the digest of an intent", "internal/deploy/service/desired_intent.go",
			"hmac.New(sha256.New, []byte(key))", "hmac.New(sha256.New, nil)", inService, "TestDigest_DependsOnTemplateAndKey",
		},
	}
}
