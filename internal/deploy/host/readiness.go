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

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

const (
	initialCheckInterval     = 10 * time.Millisecond  // increases after each failed check
	maxStartingCheckInterval = 250 * time.Millisecond // applies while the instance is not live
	deepCheckInterval        = time.Second            // between searches for why it is not listening
	readyPathTimeout         = time.Second
	reportedLogLines         = 8
)

// checkResult is the result of one readiness check.
type checkResult struct {
	process.SocketState
	live  bool
	lines []string // the end of the instance's output, if it was read
}

// runReadinessChecks checks an instance periodically until it exits or the host stops.
func (sv *supervisor) runReadinessChecks(in *instance) {
	wait, nextDeep := initialCheckInterval, time.Now().Add(deepCheckInterval/2)
	for scheduled := false; ; {
		deep := time.Now().After(nextDeep)
		if deep {
			nextDeep = time.Now().Add(deepCheckInterval)
		}
		sv.mu.Lock()
		live := in.state == fleet.InstanceLive
		sv.mu.Unlock()
		live = sv.applyCheck(in, in.check(sv.ctx, deep, live), scheduled)
		wait = min(wait*5/4, maxStartingCheckInterval)
		if live {
			wait = sv.cfg.Timing.CheckInterval
		}
		select {
		case <-in.done:
		case <-sv.ctx.Done():
		case <-in.recheck:
			scheduled = false
		case <-time.After(wait):
			scheduled = true
		}
		if sv.ctx.Err() != nil || isClosed(in.done) {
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

// check tests whether the instance listens on its port and passes its HTTP readiness check. With
// deep, or if it was ready before (wasLive), a slower search explains why it is not listening.
func (in *instance) check(ctx context.Context, deep, wasLive bool) checkResult {
	r := checkResult{SocketState: in.proc.Inspect(in.addr, deep || wasLive)}
	if !r.Listening() && deep {
		r.lines = in.output.LastLines(reportedLogLines)
	}
	r.live = r.Listening() && !r.Stopped
	if path := in.rec.Assignment.Template.ReadyPath; r.live && path != "" {
		if r.Detail = checkReadyPath(ctx, in.addr, path); r.Detail != "" {
			r.live, r.lines = false, in.output.LastLines(reportedLogLines)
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

// applyCheck updates the instance's state from a readiness check. scheduled means that a timer
// started the check. Only such a check lets gateways retry an instance that refused their
// connections, which avoids a tight loop of failures.
func (sv *supervisor) applyCheck(in *instance, s checkResult, scheduled bool) (live bool) {
	if s.live && !in.rec.Offered {
		in.rec.Offered = true // recorded before any gateway can hold credits
		if err := sv.dir.Write(instanceFile(in.rec.ID), in.rec); err != nil {
			sv.log.Error("cannot record that an instance was offered to gateways", "instance", in.rec.ID, "error", err)
		}
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	old := in.state
	switch {
	case in.retiring || !in.running():
		return true // the result no longer matters, so use the slow interval
	case s.live && old != fleet.InstanceLive:
		in.state, in.detail, in.lastLines, in.liveSince = fleet.InstanceLive, "", nil, time.Now()
		in.wasLive = true
		sv.credits.Offer(in.rec.ID)
	case s.live && scheduled:
		sv.credits.Confirm(in.rec.ID)
	case !s.live && old == fleet.InstanceLive:
		in.lastLiveFor = in.liveFor()
		in.state, in.liveSince = fleet.InstanceStarting, time.Time{}
	}
	s = in.trackListenerLocked(s, sv.cfg.Timing.NotListeningTimeout)
	changed := in.state != old || in.listenerLost
	if !s.live && s.Detail != "" && s.Detail != in.detail {
		in.detail, changed = s.Detail, true
	}
	if s.lines != nil && !slices.Equal(s.lines, in.lastLines) {
		in.lastLines, changed = s.lines, true
	}
	if changed {
		sv.pending.markChangedLocked(in)
		if slot := sv.slots[in.slot()]; slot != nil {
			slot.notify()
		}
	}
	return s.live
}

// trackListenerLocked marks a once-ready instance for replacement if its port has been closed for
// timeout, and returns s with an explanation added. A failing HTTP readiness check does not count: a
// shared dependency may be down, and restarting would not help.
func (in *instance) trackListenerLocked(s checkResult, timeout time.Duration) checkResult {
	switch {
	case s.Listening():
		in.lastListening, in.listenerLost = time.Now(), false
	case in.wasLive && !s.Unknown:
		elapsed := time.Since(in.lastListening)
		detail := fmt.Sprintf("no longer listens on its PORT %d (last seen listening %.0fs ago)", in.rec.Port, elapsed.Seconds())
		if s.Detail != "" && s.Detail != process.NotListening(in.rec.Port) {
			detail += "; " + s.Detail
		}
		s.Detail, in.listenerLost = detail, elapsed >= timeout
	}
	return s
}
