package main

// Files and packages of the rules about what is believed of instances.
const (
	assembleGo    = "view/assemble.go"
	fractionGo    = "view/fraction.go"
	heldGo        = "view/held.go"
	heldSvcGo     = "view/heldservice.go"
	carryGo       = "view/carry.go"
	chargeGo      = "internal/discovery/evidence/charge.go"
	sealGo        = "internal/discovery/evidence/seal.go"
	outcomesGo    = "internal/discovery/evidence/outcomes.go"
	watchGo       = "internal/discovery/evidence/witnesses.go"
	lookGo        = "internal/discovery/eligibility/look.go"
	syncGo        = "internal/discovery/registry/sync.go"
	evaluateGo    = "internal/discovery/evaluate/evaluate.go"
	poorGo        = "internal/deploy/service/poor.go"
	guardGo       = "internal/discovery/engine/guard.go"
	governorGo    = "internal/discovery/engine/governance.go"
	respondGo     = "internal/dataplane/gateway/respond.go"
	inView        = "./view"
	inEvidence    = "./internal/discovery/evidence"
	inRegistry    = "./internal/discovery/registry"
	inEvaluate    = "./internal/discovery/evaluate"
	inDiscovery   = "./internal/discovery/engine"
	inEligibility = "./internal/discovery/eligibility"
)

// beliefs are the rules about what is believed of instances, and what callers
// are told of it.
func beliefs() []mutant {
	return []mutant{
		{
			"served in one group wins over out in another", assembleGo,
			"if weights[i] == absent && members[i].withdrawn() {", "if members[i].withdrawn() {", inView, "TestAssemble_InRotationInAnyGroupWins",
		},
		{
			"what was told is acknowledged, whatever of it is served", heldGo,
			"return h.told\n", "return h.serving\n", inView, "TestCache_AcknowledgesTableWithRejectedRoute",
		},
		{
			"of a service, what was told is acknowledged", heldSvcGo,
			"return h.told\n", "return h.serving\n", inView, "TestEntry_ChangesApplyToReceivedView",
		},
		{
			"a guard that does not know who was in rotation withdraws nobody", fractionGo,
			"was.served = idsOf(members, counted)", "was.served = map[string]bool{}", inView, "TestGuard_HoldWithAndWithoutRestoredState",
		},
		{
			"a person's decision ends with its trip", fractionGo,
			"return memory{served: idsOf(members, in), pooled: a.pool(g, members)}", "return memory{served: idsOf(members, in), decision: Accepted}", inView, "TestGuard_DecisionLastsForOneTrip",
		},
		{
			"what comes after an early row is of the next second", sealGo,
			"if o.early == in.tick { // what came after is of the next second", "if false {", inEvidence, "TestSealEarly_DefersLaterEvidenceToNextTick",
		},
		{
			"a row that was folded early is not folded again", evaluateGo,
			"if x.state.Judged >= e.now {", "if x.state.Judged > e.now {", inEvaluate, "TestApplyEarly_EqualsWholeTicks",
		},
		{
			"volume buys no weight", outcomesGo,
			"n = Cap\n", "failed = row.Failed\n", inEvidence, "TestAddOutcomes_CapsReporterVolume",
		},
		{
			"a look at what is not one's own is discarded", watchGo,
			"case !slices.Contains(o.Probers, prober) && !slices.Contains(o.Before, prober):", "case false:", inDiscovery, "TestProbes_UnassignedResultsAreDiscarded",
		},
		{
			"what probers are refused does not count where callers suffice and succeed", lookGo,
			"return !s.contested() ||", "return true ||", inDiscovery, "TestProbes_RefusalsOverruledByTraffic",
		},
		{
			"a failure now and then confirms no refusal", lookGo,
			"return !s.contested() ||", "return !s.contested() || s.Outcomes.LastBad >= s.Probes.Refused-1 ||", inDiscovery, "TestProbes_RefusalsOverruledByTraffic",
		},
		{
			"one caller of many puts nobody out while probers are silent", lookGo,
			"&& few && l.corroborated && l.quorum &&", "&& few &&", inEligibility, "TestAdvance_Scripts/one-caller-of-many-removes-nothing-while-probers-are-silent",
		},
		{
			"callers whose last word was a failure confirm a refusal", lookGo,
			" || s.hushed()\n", "\n", inEligibility, "TestAdvance_Scripts/callers-who-end-with-a-failure-confirm-a-closed-port",
		},
		{
			"a listing with far less than before is held", syncGo,
			"if hold && x.Missing < confirmed {", "if false {", inRegistry, "TestSync_OneListingCannotEmptyService",
		},
		{
			"who is out of rotation is the first to be stopped", poorGo,
			"if s := r.Slots[i]; r.out(s, w) {", "if s := r.Slots[i]; false {", inService, "TestShrink_RemovesEjectedFirst",
		},
		{
			"callers of a zone that fail everywhere are charged", chargeGo,
			"if !g.everywhere(in.tick) {", "if true {", inEvaluate, "TestAttribution_FailingCallerZone",
		},
		{
			"callers are charged only where others do well at the same instances", chargeGo,
			"&& 2*sum.spared >= sum.failing &&", "&&", inEvaluate, "TestAttribution_NoneForInstanceFailures",
		},
		{
			"a refusal that may be the callers' doing waits for the end of its second", sealGo,
			"|| o.theirs(refusals, in.tick) {", "|| o.theirs(refusals, in.tick) && false {", inEvaluate, "TestAttribution_RefusedZoneDoesNotEjectEarly",
		},
		{
			"a person's decision goes with its zone", carryGo,
			"if a.moved(g, members) {", "if false {", inView, "TestGuard_DecisionFollowsZoneThroughPool",
		},
		{
			"a person's decision is about whom it was taken about", carryGo,
			"if asks {\n", "if false {\n", inView, "TestGuard_DecisionFollowsZoneThroughPool",
		},
		{
			"a restart replaces the worst first", scaleGo,
			"left = rev.Value.WorstFirst(left, j.world())", "left = left[:]", inControl, "TestRestart_ReplacesLeastHealthyFirst",
		},
		{
			"a decision about a guard outlives its leader", guardGo,
			"t.recordTrips(name, trips)\n\treturn states", "return states", inDiscovery, "TestDecideGuard_SurvivesFailover",
		},
		{
			"a damaged policy opens nothing", governorGo,
			"if was, is := t.governed[d.Name]; is {", "if was, is := t.governed[d.Name]; is && false {", inDiscovery, "TestPolicy_InvalidRecordKeepsCurrentPolicy",
		},
		{
			"an answer that its instance cut off has failed", respondGo,
			"if !a.untaken {", "if false {", inGateway, "TestOutcomes_OnlyUpstreamTruncationFails",
		},
	}
}
