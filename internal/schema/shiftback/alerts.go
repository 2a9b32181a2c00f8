package shiftback

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Reasons of events. The alerts of a paused or unconfirmed shift-back are events too.
const (
	ReasonStarted   alert.Reason = "EvacuationStarted"
	ReasonSignalOff alert.Reason = "SignalTurnedOff"
	ReasonSignalOn  alert.Reason = "SignalTurnedOn"
	ReasonRestoring alert.Reason = "ShiftBackStarted"
	ReasonStepTaken alert.Reason = "ShiftBackAdvanced"
	ReasonResumed   alert.Reason = "ShiftBackResumed"
	ReasonCompleted alert.Reason = "ShiftBackCompleted"
)

// UnfinishedAfter is the age at which an evacuation may have been forgotten.
const UnfinishedAfter = time.Hour

// Alerts returns the record's current conditions.
func (r Record) Alerts(now time.Time) condition.Alerts {
	evacuation := condition.EvacuationActive
	if now.Sub(r.StartedAt) >= UnfinishedAfter {
		evacuation = condition.EvacuationUnfinished
	}
	a := evacuation.Raise("Traffic to {target} is limited to {percent}%.", r.Target, r.AdmitPercent).
		Append(" It was evacuated by {actor} at {started_at}: {reason}. Run `fairlead region failover status`.", r.Actor, r.StartedAt, r.Reason)
	switch r.Phase {
	case Paused:
		return condition.Alerts{a, r.pausedAlert()}
	case AwaitingConfirmation:
		return condition.Alerts{a, r.unconfirmedAlert()}
	default:
		return condition.Alerts{a}
	}
}

func (r Record) pausedAlert() condition.Alert {
	a := condition.ShiftBackPaused.Raise("The shift-back to {target} is paused at {percent}%: {problem}.", r.Target, r.AdmitPercent, r.Pause.Message)
	a.Details["cause"] = string(r.Pause.Reason)
	return a
}

func (r Record) unconfirmedAlert() condition.Alert {
	return condition.ShiftBackUnconfirmed.Raise("The shift-back to {target} is healthy at {percent}%. "+
		"To complete it, run `fairlead region failover confirm --{target}`.", r.Target, r.AdmitPercent)
}

// describe expands a template that has {target} and then, optionally, {percent}.
func (r Record) describe(reason alert.Reason, template string) alert.Alert {
	return alert.New(reason, template, r.Target, r.AdmitPercent)
}

// Reasons of the errors that refuse a request.
const (
	RefusedUnknownZone       = "UnknownZone"
	RefusedUnknownRegion     = "UnknownRegion"
	RefusedLastZone          = "LastZone"
	RefusedLastRegion        = "LastRegion"
	RefusedPeersDisconnected = "PeersDisconnected"
	RefusedNotEvacuated      = "NotEvacuated"
	RefusedHeldBySignal      = "HeldBySignal"
	RefusedNotAwaiting       = "NotAwaitingConfirmation"
)

func refusal(code errcode.Code, reason, hint, format string, args ...any) error {
	return errcode.New(code, hint, format, args...).WithReason(reason)
}
