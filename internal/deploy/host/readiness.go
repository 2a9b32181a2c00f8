package host

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

const (
	initialCheckInterval     = 10 * time.Millisecond  // increases after each failed check
	maxStartingCheckInterval = 250 * time.Millisecond // applies while the instance is not live
	diagnosisInterval        = time.Second            // between searches for why it is not listening
	readyPathTimeout         = time.Second
	reportedLogLines         = 8
)

// readinessResult is the result of one readiness check.
type readinessResult struct {
	driver.SocketState
	ready bool
	lines []string // the end of the instance's output, if it was read
}

// runReadinessChecks checks an instance periodically until it exits or the host stops.
func (sv *supervisor) runReadinessChecks(inst *instance) {
	wait, nextDiagnosis := initialCheckInterval, time.Now().Add(diagnosisInterval/2)
	for periodic := false; ; {
		diagnose := time.Now().After(nextDiagnosis)
		if diagnose {
			nextDiagnosis = time.Now().Add(diagnosisInterval)
		}
		sv.mu.Lock()
		live := inst.state == fleet.InstanceLive
		sv.mu.Unlock()
		live = sv.applyReadiness(inst, inst.checkReadiness(sv.ctx, diagnose, live), periodic)
		wait = min(wait*5/4, maxStartingCheckInterval)
		if live {
			wait = sv.cfg.Timing.CheckInterval
		}
		select {
		case <-inst.done:
		case <-sv.ctx.Done():
		case <-inst.recheck:
			periodic = false
		case <-time.After(wait):
			periodic = true
		}
		if sv.ctx.Err() != nil || isClosed(inst.done) {
			return
		}
		if live {
			wait = initialCheckInterval
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// checkReadiness tests whether the instance listens on its port and passes its HTTP readiness check.
// If diagnose or wasLive is set, it also searches for the reason why the instance is not listening.
func (inst *instance) checkReadiness(ctx context.Context, diagnose, wasLive bool) readinessResult {
	r := readinessResult{SocketState: inst.proc.CheckListening(diagnose || wasLive)}
	if !r.Listening && diagnose {
		r.lines = inst.output.LastLines(reportedLogLines)
	}
	r.ready = r.Listening && !r.Suspended
	if path := inst.rec.Assignment.Template.Probes.Readiness.Path; r.ready && path != "" {
		if r.Detail = checkReadyPath(ctx, inst.addr, path); r.Detail != "" {
			r.ready, r.lines = false, inst.output.LastLines(reportedLogLines)
		}
	}
	return r
}

// checkReadyPath requests the ready path. It returns "" for a 2xx or 3xx response, and otherwise
// describes the failure.
func checkReadyPath(ctx context.Context, addr netip.AddrPort, path string) string {
	ctx, cancel := context.WithTimeout(ctx, readyPathTimeout)
	defer cancel()
	path = "/" + strings.TrimPrefix(path, "/")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr.String()+path, nil)
	if err != nil {
		return fmt.Sprintf("invalid ready path %s: %v", path, err)
	}
	req.Header.Set("User-Agent", "fairlead-host")
	transport := &http.Transport{DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("ready path %s timed out after %s", path, readyPathTimeout)
	}
	if err != nil {
		return fmt.Sprintf("request to ready path %s failed: %v", path, err)
	}
	resp.Body.Close()
	if resp.StatusCode < 200 || resp.StatusCode > 399 {
		return fmt.Sprintf("ready path %s returned %s", path, resp.Status)
	}
	return ""
}

// applyReadiness updates the instance's state from a readiness check. periodic is true if a timer
// started the check. settled means that the instance is ready or stopping, so checks can slow down.
func (sv *supervisor) applyReadiness(inst *instance, result readinessResult, periodic bool) (settled bool) {
	if result.ready && !inst.rec.Announced {
		inst.rec.Announced = true // recorded before any gateway can hold credits
		if err := sv.dir.Write(instanceFile(inst.rec.ID), inst.rec); err != nil {
			sv.log.Error("cannot record that an instance was offered to gateways", "instance", inst.rec.ID, "error", err)
		}
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	old := inst.state
	switch {
	case inst.stopping || !inst.running():
		return true // the result no longer matters, so use the slow interval
	case result.ready && old != fleet.InstanceLive:
		inst.state, inst.detail, inst.lastLines, inst.liveSince = fleet.InstanceLive, "", nil, time.Now()
		inst.wasLive = true
		sv.credits.Offer(inst.rec.ID)
	case result.ready && periodic:
		// Doing this for a check that a refused connection triggered would retry in a tight loop.
		sv.credits.ConfirmReady(inst.rec.ID)
	case !result.ready && old == fleet.InstanceLive:
		inst.lastLiveFor = inst.liveFor()
		inst.state, inst.liveSince = fleet.InstanceStarting, time.Time{}
	}
	result = inst.trackListenerLocked(result, sv.cfg.Timing.NotListeningTimeout)
	changed := inst.state != old || inst.listenerLost
	if !result.ready && result.Detail != "" && result.Detail != inst.detail {
		inst.detail, changed = result.Detail, true
	}
	if result.lines != nil && !slices.Equal(result.lines, inst.lastLines) {
		inst.lastLines, changed = result.lines, true
	}
	if changed {
		sv.pending.markChangedLocked(inst)
		if slot := sv.slots[inst.slotID()]; slot != nil {
			slot.wakeSupervisor()
		}
	}
	return result.ready
}

// trackListenerLocked marks a previously ready instance for replacement once its port has been closed
// for timeout. It returns result, adding to its Detail how long the port has been closed.
func (inst *instance) trackListenerLocked(result readinessResult, timeout time.Duration) readinessResult {
	switch {
	case result.Listening: // even if the HTTP check fails: a restart would not fix a broken dependency
		inst.lastListening, inst.listenerLost = time.Now(), false
		if inst.wasLive && !result.ready && result.Detail != "" {
			result.Detail = "was ready earlier, but " + result.Detail
		}
	case inst.wasLive && !result.Unknown:
		elapsed := time.Since(inst.lastListening)
		detail := fmt.Sprintf("no longer listens on its PORT %d (last seen listening %.0fs ago)", inst.rec.Port, elapsed.Seconds())
		if result.Detail != "" && result.Detail != process.NotListeningMessage(inst.rec.Port) {
			detail += "; " + result.Detail
		}
		result.Detail, inst.listenerLost = detail, elapsed >= timeout
	}
	return result
}
