package main

const withdrawGo = "internal/deploy/controller/withdraw.go"

// pickers are the rules of those who pick by views.
func pickers() []mutant {
	return []mutant{
		{
			"what a caller may still pick is not stopped", withdrawGo,
			"if stop.For.Nobody() {", "if true {", inControl, "TestStop_WaitsForCallersUpToGracePeriod",
		},
		{
			"no caller holds a stop for ever", withdrawGo,
			"if !time.Now().Before(deadline) {", "if false {", inControl, "TestStop_GracePeriodStartsAtPublication",
		},
		{
			"a restart keeps the old process beside the new one until callers have acknowledged", scaleGo,
			"j.assignFor(ctx, r, rev, one, untilTold)", "j.assignFor(ctx, r, rev, one, j.c.cfg.Dwell+0*routing.Grace)", inControl, "TestRestart_WaitsForCallers",
		},
		{
			"a service's worker is free while a collection waits for callers", repairGo,
			"if !callers.Nobody() && w.Unreferenced(r.Name) < limit {", "if !callers.Nobody() && w.Unreferenced(r.Name) < -limit {", inControl, "TestCollect_WaitsForCallerGracePeriod",
		},
		{
			"a deploy is done once its view is published", publishGo,
			"return follows, settleEvery, nil", "return follows || !follows, settleEvery, nil", inControl, "TestDeploy_WaitsForViewPublication",
		},
	}
}
