package condition

import "time"

// The conditions of evacuations.
var (
	EvacuationActive = evacuations.declare(declaration{
		Reason: "EvacuationActive", Severity: Info, Subjects: "target",
		Text:    "A zone or region receives less than its usual traffic.",
		Details: "`target`, `percent`, `actor`, `started_at`, `reason`",
		Advice:  "None.",
	})
	EvacuationUnfinished = evacuations.declare(declaration{
		Reason: "EvacuationUnfinished", Severity: Warning, Subjects: "target", Runbook: "evacuation-unfinished",
		Text:    "An evacuation has lasted for an hour.",
		Details: "`target`, `percent`, `actor`, `started_at`, `reason`",
		Advice:  "Run `fairlead region failover status`.",
	})
	EvacuationIncomplete = evacuations.declare(declaration{
		Reason: "EvacuationIncomplete", Severity: Warning, Delay: 30 * time.Second, Subjects: "target", Runbook: "evacuation-incomplete",
		Text:    "An evacuated zone or region still serves traffic as a last resort.",
		Details: "`target`, `services`",
		Advice:  "Do not shut it down. Run `fairlead explain SERVICE`.",
	})
	ShiftBackPaused = evacuations.declare(declaration{
		Reason: "ShiftBackPaused", Severity: Warning, Delay: 30 * time.Second, Subjects: "target", Runbook: "evacuation-unfinished",
		Text:    "The target has errors or unhealthy instances.",
		Details: "`target`, `percent`, `cause`, `problem`",
		Advice:  "Fix the cause, or run `fairlead region failover start`.",
	})
	ShiftBackUnconfirmed = evacuations.declare(declaration{
		Reason: "ShiftBackUnconfirmed", Severity: Warning, Delay: 5 * time.Minute, Subjects: "target", Runbook: "evacuation-unfinished",
		Text:    "The last step awaits confirmation.",
		Details: "`target`, `percent`",
		Advice:  "Run `fairlead region failover confirm`.",
	})
)

// The conditions of the region signal.
var (
	SignalLocationFailing = regionSignal.declare(declaration{
		Reason: "SignalLocationFailing", Severity: Warning, Delay: 5 * time.Minute, Subjects: "location", Runbook: "region-signal",
		Text:    "A location is unreadable, empty or out of date.",
		Details: "`location`, `error`",
		Advice:  "Run `fairlead region signal show`.",
	})
	SignalRejected = regionSignal.declare(declaration{
		Reason: "SignalRejected", Severity: Warning, Subjects: "location", Runbook: "region-signal",
		Text:    "A location holds a forged, invalid or conflicting signal.",
		Details: "`location`, `error`",
		Advice:  "Find out who wrote it, and run `fairlead region signal publish`.",
	})
	SignalUnavailable = regionSignal.declare(declaration{
		Reason: "SignalUnavailable", Severity: Warning, Delay: 30 * time.Second, Runbook: "region-signal",
		Text:    "No location is usable, or the leader cannot store a new signal.",
		Details: "`sequence` or `error`",
		Advice:  "Run `fairlead region signal show`.",
	})
)
