package cli

import (
	"cmp"
	"fmt"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// comparisonLogInterval separates the comparisons that are printed if the output is not a terminal.
const comparisonLogInterval = 20 * time.Second

// rolloutPrinter prints a line whenever a rollout changes its state. It also prints the comparison of
// the revisions: in place on a terminal, and otherwise at intervals.
type rolloutPrinter struct {
	*progressPrinter
	last     *fairleadv1.Rollout
	logged   string // the last comparison that was printed as a permanent line
	loggedAt time.Time
}

func (p *rolloutPrinter) update(r *fairleadv1.Rollout) {
	newStep := r.GetPhase() != p.last.GetPhase() || r.GetStep() != p.last.GetStep()
	if newStep && phaseOf(r) != service.PhaseRollingBack {
		p.logComparison(p.last)
	}
	if r.GetPhase() != p.last.GetPhase() {
		clear(p.shown)
	}
	// A message that changes only in a count or a duration is not printed again. Between two steps, the
	// API briefly returns the step's first message, which may be empty.
	changed := newStep || r.GetReasonCode() != p.last.GetReasonCode() || r.GetPercent() != p.last.GetPercent()
	if changed && r.GetMessage() != "" && !p.shown[r.GetMessage()] {
		p.shown[r.GetMessage()] = true
		p.clearLine()
		p.out.line("%-10s %s", phaseLabel(r), sanitize(r.GetMessage()))
		p.loggedAt = time.Now()
	}
	p.last = r
	switch text := comparisonText(r); {
	case p.out.terminal && text != "":
		p.clearLine()
		fmt.Fprintf(p.out, "%-10s %s", "", p.out.colorize(faint, text))
		p.lineOpen = true
	case time.Since(p.loggedAt) >= comparisonLogInterval:
		p.logComparison(r)
	}
}

// finish prints the comparison that led to the final state r, if any progress was printed.
func (p *rolloutPrinter) finish(r *fairleadv1.Rollout) {
	p.clearLine()
	if p.last == nil {
		return
	}
	if phaseOf(r) == service.PhaseWatching || comparisonText(r) == "" {
		r = p.last
	}
	p.logComparison(r)
}

func (p *rolloutPrinter) logComparison(r *fairleadv1.Rollout) {
	if text := comparisonText(r); text != "" && text != p.logged {
		p.clearLine()
		p.out.line("%-10s %s", "", text)
		p.logged, p.loggedAt = text, time.Now()
	}
}

func phaseLabel(r *fairleadv1.Rollout) string {
	switch phaseOf(r) {
	case service.PhaseWatching:
		return "watch"
	case service.PhaseConfirming:
		return "confirm"
	case service.PhaseRollingBack:
		return "rollback"
	}
	if len(r.GetStrategy().GetCanary()) == 0 {
		return "traffic"
	}
	return fmt.Sprintf("step %d%%", stepPercent(r))
}

// comparisonText compares a rollout's revision with its baseline. It is empty if there is no data, and is
// kept short, because a line that wraps cannot be updated in place.
func comparisonText(r *fairleadv1.Rollout) string {
	a, b := r.GetRevisionSample(), r.GetBaselineSample()
	crashed := a.GetCrashes()+b.GetCrashes() > 0
	if a.GetRequests()+b.GetRequests() == 0 && !crashed {
		return ""
	}
	median := func(s *fairleadv1.RevisionSample) string {
		if s.GetOverdue() > 0 {
			return ">" + durationText(s.GetP50())
		}
		return durationText(s.GetP50())
	}
	if b.GetRequests() == 0 && b.GetCrashes() == 0 {
		return fmt.Sprintf("new: requests %d, errors %s, p50 %s, exits %d", a.GetRequests(), errorRateText(a), median(a), a.GetCrashes())
	}
	text := fmt.Sprintf("new/old: requests %d/%d, errors %s/%s", a.GetRequests(), b.GetRequests(), errorRateText(a), errorRateText(b))
	if crashed {
		return text + fmt.Sprintf(", exits %d/%d", a.GetCrashes(), b.GetCrashes())
	}
	if a.GetP50() != nil || b.GetP50() != nil {
		text += fmt.Sprintf(", p50 %s/%s", median(a), median(b))
	}
	return text
}

// errorRateText counts the requests that are overdue, and still without a response, as errors.
func errorRateText(s *fairleadv1.RevisionSample) string {
	if s.GetRequests() == 0 {
		return "-"
	}
	text := formatPercent(float64(s.GetErrors()+s.GetUnfinished()) / float64(s.GetRequests()))
	if s.GetUnfinished() > 0 {
		text += fmt.Sprintf(" (%d unanswered)", s.GetUnfinished())
	}
	return text
}

// rolloutHint returns the commands that can follow the state r, unless its message has them.
func rolloutHint(op operation, r *fairleadv1.Rollout) string {
	switch name := op.service; {
	case phaseOf(r) == service.PhaseRolledBack && (op.move || r.GetReasonCode() == string(service.FailureRelease)):
		return "To try it again: fairlead retry " + name
	case phaseOf(r) == service.PhaseRolledBack && reasonOf(r) != service.ReasonAborted:
		return fmt.Sprintf("To see its output: fairlead logs %s --revision %s. To try it again: fairlead retry %[1]s", name, r.GetRevision())
	case r.GetWaiting() && reasonOf(r) == service.ReasonBothFailing:
		return fmt.Sprintf("To continue: fairlead promote %[1]s. To undo: fairlead abort %[1]s", name)
	}
	return ""
}

// printRollout prints the status lines on a rollout, which may be nil.
func printRollout(p *printer, r *fairleadv1.Rollout) {
	if r == nil {
		return
	}
	p.line("rollout        %s", cmp.Or(r.GetMessage(), r.GetPhase()))
	if v := r.GetLastVerified(); v != "" && v != r.GetBaseline() && v != r.GetRevision() {
		p.line("               The last verified revision is %s.", v)
	}
	if text := comparisonText(r); text != "" {
		if phaseOf(r) == service.PhaseProgressing {
			text += " (all steps so far)" // the message counts only the current step's requests
		}
		p.line("               %s", text)
	}
}
