package service

// StepSmokeTest names the step of a deploy that runs the smoke test.
const StepSmokeTest = "smoke"

// NeedsSmokeTest reports whether a revision that is created now must pass a smoke test. A rollback's copy of an earlier
// revision need not.
func (d Desired) NeedsSmokeTest() bool { return len(d.Template.SmokeTest) > 0 && d.CopyOf == 0 }
