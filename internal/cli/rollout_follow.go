package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	rolloutPollInterval = 500 * time.Millisecond
	rolloutPollTimeout  = 15 * time.Second
	// maxRolloutOutage is how long a follower without --wait tolerates an unavailable API.
	maxRolloutOutage = 5 * time.Minute
)

func phaseOf(r *fairleadv1.Rollout) service.Phase { return service.Phase(r.GetPhase()) }
func reasonOf(r *fairleadv1.Rollout) alert.Reason { return alert.Reason(r.GetReasonCode()) }
func isActive(r *fairleadv1.Rollout) bool         { return service.Rollout{Phase: phaseOf(r)}.Active() }

// stepPercent returns the share of the traffic that r's current step aims for.
func stepPercent(r *fairleadv1.Rollout) int32 {
	if steps := r.GetStrategy().GetCanary(); int(r.GetStep()) < len(steps) {
		return steps[r.GetStep()]
	}
	return 100
}

// rolloutEnd is the point at which a command stops following a rollout.
type rolloutEnd struct {
	outcome string // for DeploymentResult.Outcome
	code    int    // the command's exit code
}

// rolloutFollower polls a rollout and prints its progress, until the command has a result.
type rolloutFollower struct {
	inv      *invocation
	cl       *client
	op       operation
	deadline time.Time // zero for none
	// promotedTo and resumed describe a change that the command made, and that the rollout's status may
	// not reflect yet.
	promotedTo int32
	resumed    bool
	// clientsBehind is set if clients have not applied the shares of a move.
	clientsBehind bool
}

func newRolloutFollower(inv *invocation, cl *client, op operation) *rolloutFollower {
	f := &rolloutFollower{inv: inv, cl: cl, op: op, resumed: op.verb == "resume"}
	if op.wait.Wait.limit != 0 {
		f.deadline = time.Now().Add(op.wait.Wait.limit)
	}
	return f
}

// afterDeploy continues from the result of WatchDeployment.
func (f *rolloutFollower) afterDeploy(result *fairleadv1.DeploymentResult) error {
	r := result.GetRollout()
	ownRollout := r.GetGeneration() == f.op.generation || f.op.verb == "promote"
	continuesIt := r.GetRevision() == result.GetRevision() && (isActive(r) || r.GetGeneration() > f.op.generation)
	switch {
	case !f.op.follow || result.GetOutcome() != "done":
	case f.op.rollingBack != "" && r.GetRevision() == f.op.rollingBack:
		result.Rollout = nil
	case ownRollout, continuesIt:
		return f.follow(result)
	default:
		result.Rollout = nil // it belongs to another deploy
		if f.op.verify {
			fmt.Fprintf(f.inv.env.Stderr, "note: nothing to verify, because no revision of %s took over traffic from another\n", f.op.service)
		}
	}
	return f.inv.reportResult(f.cl, f.op, result)
}

// follow follows result.Rollout, and then updates and prints result.
func (f *rolloutFollower) follow(result *fairleadv1.DeploymentResult) error {
	first, r := result.GetRollout(), result.GetRollout()
	p := rolloutPrinter{progressPrinter: f.inv.newProgressPrinter()}
	end, ended := f.end(r)
	for !ended {
		p.update(r)
		var err error
		if r, err = f.poll(p.progressPrinter); err != nil {
			p.clearLine()
			return err
		}
		if r.GetRevision() != first.GetRevision() || r.GetGeneration() != first.GetGeneration() {
			p.clearLine()
			return f.reportSuperseded(first.GetRevision(), r)
		}
		end, ended = f.end(r)
	}
	p.finish(r)
	if r != first || result.GetServing() == "" {
		f.readTraffic(result)
	}
	if f.op.move && end.code == ExitOK { // it may have been rolled back during the wait for clients
		traffic, _ := getSourceTraffic(f.inv.ctx, f.cl, f.op.service)
		switch now := traffic.GetRollout(); {
		case now == nil:
		case now.GetGeneration() != r.GetGeneration():
			return f.reportSuperseded(r.GetRevision(), now)
		case phaseOf(now) == service.PhaseRolledBack:
			r, result.Serving = now, sourceSharesText(traffic)
			end, _ = f.end(r)
		default:
			r = now
		}
	}
	result.Outcome, result.Revision, result.Rollout = end.outcome, r.GetRevision(), r
	result.Reason, result.ReasonCode = r.GetMessage(), r.GetReasonCode()
	if f.op.verify && reasonOf(r) == service.ReasonNoTraffic {
		result.Reason = r.GetRevision() + " cannot be verified, because it receives no traffic."
	}
	result.Hint = cmp.Or(rolloutHint(f.op, r), result.GetHint())
	return f.report(result, end.code)
}

func (f *rolloutFollower) reportSuperseded(revision string, current *fairleadv1.Rollout) error {
	return f.inv.reportResult(f.cl, f.op, &fairleadv1.DeploymentResult{
		Outcome: "superseded", Revision: revision, Reason: "superseded by a later change", Rollout: current,
	})
}

// end reports whether the command stops at the state r.
func (f *rolloutFollower) end(r *fairleadv1.Rollout) (_ rolloutEnd, ended bool) {
	reason := reasonOf(r)
	f.resumed = f.resumed && reason == service.ReasonRolloutPaused
	switch phaseOf(r) {
	case service.PhaseRolledBack, service.PhaseCanceled:
		return rolloutEnd{"failed", ExitFailed}, true
	case service.PhaseRollingBack:
		return rolloutEnd{"failed", ExitFailed}, r.GetWaiting()
	case service.PhaseWatching:
		if f.op.verify && reason == service.ReasonNoTraffic {
			return rolloutEnd{"inconclusive", ExitInconclusive}, true
		}
		return rolloutEnd{"done", ExitOK}, !f.op.verify
	case service.PhaseComplete:
		switch {
		case !f.op.verify || reason == service.ReasonVerified:
			return rolloutEnd{"done", ExitOK}, true
		case reason == service.ReasonBothFailing, reason == service.ReasonSuspected, reason == service.ReasonBreaksCaller:
			return rolloutEnd{"failed", ExitFailed}, true
		}
		return rolloutEnd{"inconclusive", ExitInconclusive}, true
	case service.PhaseProgressing:
		switch {
		case f.resumed || stepPercent(r) < f.promotedTo:
		case reason == service.ReasonAwaitingPromotion: // as the deploy asked
			return rolloutEnd{"paused", ExitOK}, !f.op.verify
		case reason == service.ReasonRolloutPaused && f.op.verb == "pause":
			return rolloutEnd{"paused", ExitOK}, true
		case reason == service.ReasonRolloutPaused:
			return rolloutEnd{"paused", ExitFailed}, !f.op.verify
		case r.GetWaiting():
			return rolloutEnd{"paused", ExitFailed}, true
		}
	}
	return rolloutEnd{}, false
}

// poll waits, and returns the rollout's next state. It retries while the API is unavailable.
func (f *rolloutFollower) poll(p *progressPrinter) (*fairleadv1.Rollout, error) {
	ctx, giveUp := f.inv.ctx, time.Now().Add(maxRolloutOutage)
	if !f.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, f.deadline)
		defer cancel()
	}
	var outage error
	for (!f.deadline.IsZero() || time.Now().Before(giveUp)) && retry.Sleep(ctx, rolloutPollInterval) {
		r, err := getRollout(ctx, f.cl, f.op)
		switch {
		case err == nil:
			return r, nil
		case errors.Is(apiError(err), errcode.NotFound):
			return nil, fmt.Errorf("the rollout was cancelled: %s was deleted", f.op.service)
		case ctx.Err() != nil:
		case !isRetryable(err) && connect.CodeOf(err) != connect.CodeDeadlineExceeded:
			// Without its code, because ExitInvalid would imply that nothing changed.
			return nil, fmt.Errorf("cannot follow the rollout of %s, which continues: %s", f.op.service, apiError(err).Error())
		case outage == nil:
			p.clearLine()
			p.stderr.line("lost connection to the API; reconnecting")
			outage = err
		}
	}
	hint := fmt.Sprintf("to follow it: fairlead rollout status %[1]s; to undo it: fairlead abort %[1]s", f.op.service)
	switch {
	case f.inv.ctx.Err() != nil:
		return nil, errcode.New(errcode.Timeout, hint, "interrupted; the rollout of %s continues in the background", f.op.service)
	case outage != nil:
		return nil, &unreachableError{fmt.Errorf("cannot reconnect to the API, so the result of the rollout of %s is unknown: %w", f.op.service, outage)}
	}
	return nil, errcode.New(errcode.Timeout, hint, "still in progress after %s: the rollout of %s continues in the background",
		shortDuration(f.op.wait.Wait.limit), f.op.service)
}

func getRollout(ctx context.Context, cl *client, op operation) (*fairleadv1.Rollout, error) {
	ctx, cancel := context.WithTimeout(ctx, rolloutPollTimeout)
	defer cancel()
	resp, err := cl.GetRollout(ctx, &fairleadv1.GetRolloutRequest{Service: op.service})
	if op.move {
		return resp.GetSourceTraffic().GetRollout(), err
	}
	return resp.GetRollout(), err
}

// readTraffic updates the traffic split in result. The rollout's outcome is already known, so a failure
// only leaves the split out.
func (f *rolloutFollower) readTraffic(result *fairleadv1.DeploymentResult) {
	if result.Serving, result.Traffic = "", nil; f.op.move {
		result.Serving, f.clientsBehind = f.awaitShares()
		return
	}
	ctx, cancel := context.WithTimeout(f.inv.ctx, rolloutPollTimeout)
	defer cancel()
	resp, err := f.cl.GetStatus(ctx, &fairleadv1.GetStatusRequest{Service: f.op.service})
	if err != nil {
		return
	}
	c, obstacles := service.Catalog{Service: f.op.service}, map[string]string{}
	for _, t := range resp.GetTraffic() {
		obstacles[t.GetRevision()] = service.NoReadyInstance
		c.Traffic = append(c.Traffic, service.TrafficShare{Revision: t.GetRevision(), Percent: int(t.GetPercent())})
	}
	for _, i := range resp.GetInstances() {
		if state := fleet.InstanceState(i.GetState()); state == fleet.InstanceLive || state == fleet.InstanceDormant || state == "host-unreachable" {
			delete(obstacles, i.GetRevision())
		}
	}
	result.Serving, result.Traffic = c.ObservedTrafficSummary(obstacles), resp.GetTraffic()
	if kind := workload.WorkloadKind(resp.GetKind()); kind == workload.PoolWorkload {
		result.Serving = c.Summary(kind)
	}
	result.Url, result.Access = resp.GetUrl(), resp.GetAccess()
	shares, _ := getSourceTraffic(ctx, f.cl, f.op.service)
	for _, s := range shares.GetSources() {
		if s.GetType() == "deployed" && len(shares.GetSources()) > 1 {
			result.Serving = service.WithinSource(result.Serving, s.GetName(), shares.GetWeighted(), int(s.GetPercent()))
		}
	}
}

// report prints the result of following a rollout, and returns the command's exit code as an error.
func (f *rolloutFollower) report(result *fairleadv1.DeploymentResult, code int) error {
	out := f.inv.out
	if f.clientsBehind && code == ExitOK {
		result.Outcome, code = "inconclusive", ExitInconclusive
	}
	if !out.isTable() {
		if err := out.printProto(result); err != nil || code == ExitOK {
			return err
		}
	}
	if code != ExitOK {
		out = &printer{Writer: f.inv.env.Stderr}
	}
	sanitizeFields(result)
	printLines := func(lines ...string) { printIfSet(out, "%s", strings.Join(nonEmpty(lines), "\n")) }
	if result.GetOutcome() != "done" {
		printLines(result.GetReason(), result.GetServing(), result.GetHint())
	} else {
		printLines(result.GetServing())
		if f.op.verb == "deploy" {
			f.inv.printURL(f.cl, f.op, result)
		}
		printLines(result.GetReason(), result.GetHint())
	}
	return exitIf(code != ExitOK, code)
}
