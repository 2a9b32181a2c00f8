package main

// Files and packages of the rules that came later.
const (
	worldGo   = "internal/deploy/controller/world.go"
	leaveGo   = "internal/deploy/controller/leave.go"
	termGo    = "internal/deploy/controller/term.go"
	retireGo  = "internal/deploy/controller/retire.go"
	holdGo    = "internal/deploy/explain/hold.go"
	seenGo    = "internal/server/api/seen.go"
	statusGo  = "internal/server/api/status.go"
	drainedGo = "internal/deploy/host/retire.go"
	endGo     = "internal/deploy/host/gatewayend.go"
	creditsGo = "internal/deploy/host/credits.go"
	balanceGo = "internal/deploy/host/balance.go"
	bodyGo    = "internal/dataplane/gateway/body.go"
	paceGo    = "internal/dataplane/gateway/pace.go"

	inHost    = "./internal/deploy/host"
	inGateway = "./internal/dataplane/gateway"
	inAPI     = "./internal/server/api"
	inExplain = "./internal/deploy/explain"
)

// absences are the rules about who is not heard.
func absences() []mutant {
	return []mutant{
		{
			"a host that gateways hear keeps what it runs", worldGo,
			`w.Gone[h.Name] = min(h.Silent, time.Since(t.began)) >= hostGone && w.Polls[h.Name] == ""`, "w.Gone[h.Name] = min(h.Silent, time.Since(t.began)) >= hostGone", inControl, "TestHostLease_PartitionedHostKeepsInstances",
		},
		{
			"no group is published that no live instance polls", publishGo,
			`if rev := s.Unpolled(plan, j.world()); rev != "" {`, "if rev := s.Unpolled(plan, j.world()); false {", inControl, "TestDeploy_DoesNotPublishExitedInstances",
		},
		{
			"routes are repaired held while nothing could answer", repairGo,
			"if s.Unpolled(want, w) != \"\" {\n\t\treturn Held(want)", "if false {\n\t\treturn Held(want)", inControl, "TestRepair_QueuesRequestsWithoutLiveInstances",
		},
		{
			"a gateway that is connected is not retired", membersGo,
			"return s.Name == name && heard(s) }", "return false }", inControl, "TestRetireGateway_RejectsConnectedGateway",
		},
		{
			"a retired gateway that goes on is a member again", membersGo,
			"t.enterAgain(ctx)\n", "", inControl, "TestRetireGateway_ResumedGatewayIsReadmitted",
		},
		{
			"a host that is connected is not retired", retireGo,
			"if h.Connected {", "if false {", inControl, "TestRetireHost_ReleasesItsSlots",
		},
		{
			"a host is retired only when its lease has ended", retireGo,
			"if left := hostGone - silent; left > 0 {", "if left := hostGone - silent; false {", inControl, "TestRetireHost_ReleasesItsSlots",
		},
		{
			"a host that a gateway hears is not retired", retireGo,
			`if g := t.clocks.polling(t.gateways())[name]; g != "" {`, "if g := t.clocks.polling(t.gateways())[name]; false {", inControl, "TestRetireHost_RejectsPartitionedHost",
		},
		{
			"an exclusive handover does not begin while a host of the old one is heard by gateways only", exclusiveGo,
			`w.CutOff(s.Host); gateway != "" {`, "w.CutOff(s.Host); false {", inControl, "TestExclusive_BlockedByPartitionedHost",
		},
		{
			"an exclusive handover does not begin while a host that may run the old one is away", exclusiveGo,
			"if !w.Hosts[s.Host].Heard() && !w.IsRetired(s.Host) {", "if false {", inControl, "TestExclusive_BlockedByUnreachableHost",
		},
		{
			"an exclusive handover does not wait for a host that is lost", exclusiveGo,
			"if w.Gone[p.Host] {", "if false {", inControl, "TestExclusive_HandoverWaitsUntilTheLostHostIsRetired",
		},
		{
			"nothing is waited for on a host that is lost", commandsGo,
			"if world.Lost(s.Host) {", "if false {", inControl, "TestExclusive_UndoResumesWhenHostIsRetired",
		},
		{
			"what waits to be undone is tried at once when a lost host is back or given up", membersGo,
			"if t.lost[name] && !now[name] {", "if t.lost[name] && now[name] && name == \"\" {", inControl, "TestExclusive_UndoResumesWhenHostIsRetired",
		},
		{
			"at most five drained revisions live on", drainedGo,
			"return len(later) >= maxDrained", "return false", inHost, "TestDrain_LimitsDrainingRevisions",
		},
		{
			"what a new leader finds published is offered only when it is decided", termGo,
			"if !t.doubt.IsZero() && time.Since(t.doubt) < doubtFor && t.inDoubt() {", "if false {", inControl, "TestRouteFeed_WithholdsUnverifiedRoutes",
		},
		{
			"what cannot be decided keeps no other service waiting", termGo,
			"&& time.Since(t.doubt) < doubtFor &&", "&&", inControl, "TestRouteFeed_UnverifiedRoutesDoNotBlockOthers",
		},
	}
}

// credits are the rules about what a gateway may spend, and how long.
func credits() []mutant {
	return []mutant{
		{
			"the credits of a gateway whose process has ended return", endGo,
			"for wait := reclaimFirst; h.reclaim(name, p); wait", "for wait := reclaimFirst; false; wait", inHost, "TestCredits_ReclaimedAfterGatewayExit",
		},
		{
			"they return only when the instance has closed what was open", endGo,
			"open[id] = halfClosed(addr)", "open[id] = !addr.IsValid()", inHost, "TestCredits_ReclaimedAfterGatewayExit",
		},
		{
			"a process of another machine is taken for nobody's", endGo,
			"p.GetBoot() != h.boot || ", "", inHost, "TestOpenPeer_RejectsOtherMachineOrNamespace",
		},
		{
			"a new process of a gateway takes the place of the one before", endGo,
			"h.letGatewayGoLocked(name)\n\tif p == nil", "if p == nil || h.processes[name] != nil", inHost, "TestCredits_OldGatewayProcessExitIsIgnored",
		},
		{
			"what gateways have that are not heard is told", creditsGo,
			"out[name] = n\n", "_ = n\n", inHost, "TestCredits_ReclaimedAfterGatewayExit",
		},
		{
			"the last idle credit follows a queue", balanceGo,
			"return (has + 1) / 2", "return has / 2", inHost, "TestLedger_LastIdleCreditFollowsDemand",
		},
		{
			"and does not go back while that stands", balanceGo,
			"case !queue:\n", "case !queue && owned > 0:\n", inHost, "TestLedger_LastIdleCreditFollowsDemand",
		},
		{
			"a body that pauses ends its request", bodyGo,
			"b.err = errSlow\n", "return\n", inGateway, "TestSlowBody_PauseReturns408",
		},
		{
			"a body that trickles ends its request", paceGo,
			"return min(p.timeout, p.timeout+atLeast(p.came)-p.waited)", "return p.timeout", inGateway, "TestSlowBody_TrickleReturns408",
		},
		{
			"what is answered already may pause", bodyGo,
			"&& !b.quick && !b.stopped", "&& !b.stopped", inGateway, "TestSlowBody_AllowedAfterResponseStarts",
		},
	}
}

// shown are the rules about what a person is told.
func shown() []mutant {
	return []mutant{
		{
			"an instance of a host that nobody hears is not shown as live", seenGo,
			"string(w.ProcessState(i))", "string(i.State)", inAPI, "TestStatus_InstanceOnUnreachableHost",
		},
		{
			"a gateway that is not heard is not counted", seenGo,
			"case g.Heard():\n\t\t\tout.Acknowledged++", "case true:\n\t\t\tout.Acknowledged++", inAPI, "TestStatus_ReportsUnreachableGateway",
		},
		{
			"the time of the next attempt is the leader's own", statusGo,
			"if at := a.Leader.RetryAt(r.ID); r.Open() &&", "if at := a.Leader.RetryAt(r.ID); false &&", inAPI, "TestStatus_ReportsErrorAndRetryTime",
		},
		{
			"that requests are held is explained", holdGo,
			"if !e.s.Routes.Value.Held() {", "if true {", inExplain, "TestExplain_ExclusiveHandover",
		},
		{
			"the alarm of a store older than the world ends", membersGo,
			`t.alarm(alarmEpoch, "")`, "_ = words", inControl, "TestRestore_AlertResolvesWhenGatewaysSync",
		},
		{
			"but not before every gateway follows", membersGo,
			"return !g.Heard() || g.State.Serves.Epoch != e.Number || g.HoldsUnknown(w)", "return e.Number == 0 && g.HoldsUnknown(w)", inControl, "TestRestore_AlertResolvesWhenGatewaysSync",
		},
		{
			"what leaves when a term ends raises no alarm", membersGo,
			"case <-t.over:", "case <-chan struct{}(nil):", inControl, "TestShutdown_RaisesNoAlert",
		},
	}
}

// leaving are the rules about hosts that end in order or are drained, and about
// where instances are placed anew.
func leaving() []mutant {
	return []mutant{
		{
			"what a host runs that leaves is served by others", planGo,
			"if drains := r.Value.OnDraining(w); len(drains) > 0 &&", "if drains := r.Value.OnDraining(w); false &&", inControl, "TestHostShutdown_MovesInstancesFirst",
		},
		{
			"a host that leaves is let go only when nothing of it runs", leaveGo,
			"if slots == 0 && running == 0 {", "if slots == 0 {", inControl, "TestHostShutdown_MovesInstancesFirst",
		},
		{
			"where no other takes what it runs a host that leaves does not wait", leaveGo,
			"return service.Release{Reason: err.Error()}, true", "return service.Release{}, false", inControl, "TestHostShutdown_DoesNotWaitWithoutSpareHost",
		},
		{
			"what cannot run beside another stops before it is started elsewhere", scaleGo,
			"case rev.Value.Exclusive() && len(", "case false && len(", inControl, "TestHostShutdown_ExclusiveInstanceStopsFirst",
		},
		{
			"a host's drain outlives its process and the leader", membersGo,
			"h.Draining = old.Value.Draining", "h.Draining = false", inControl, "TestDrainHost_PersistsUntilUndrained",
		},
		{
			"what was placed on a host that is lost too is placed once more", scaleGo,
			"Stands: j.placeStands, ", "", inControl, "TestDrainHost_SurvivesLossOfTargetHost",
		},
		{
			"a host that has no room for what is to be installed is passed over", deployGo,
			"if !unsure(err) && !j.refused(placed) ||", "if !unsure(err) ||", inControl, "TestDeploy_SkipsHostThatRunsOutOfSpace",
		},
		{
			"a restart places what has gathered anew", scaleGo,
			"if err := j.spreadOut(ctx, r, rev.Value.Name, round); err != nil {", "if err := error(nil); err != nil {", inControl, "TestRestart_RebalancesWithoutLosingCapacity",
		},
	}
}
