package host

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

const (
	lookFirst    = 10 * time.Millisecond  // after a start, growing
	lookMost     = 250 * time.Millisecond // while it is not live
	lookThorough = time.Second            // between looks at all that its session listens on
	lookTimeout  = time.Second            // of a ready path
	shownLines   = 8
)

// checkResult is the result of one readiness check.
type checkResult struct {
	process.SocketState
	live  bool
	lines []string // the end of the instance's output, if it was read
}

// look looks at an instance, again and again, until it has ended.
func (sv *supervisor) look(in *instance) {
	wait, thorough := lookFirst, time.Now().Add(lookThorough/2)
	for turn := false; ; {
		deep := time.Now().After(thorough)
		if deep {
			thorough = time.Now().Add(lookThorough)
		}
		sv.mu.Lock()
		live := in.state == workload.InstanceLive
		sv.mu.Unlock()
		live = sv.saw(in, in.check(sv.ctx, deep, live), turn)
		wait = min(wait*5/4, lookMost)
		if live {
			wait = sv.cfg.Timing.Look
		}
		again := time.NewTimer(wait)
		select {
		case <-in.gone:
		case <-sv.ctx.Done():
		case <-in.poke:
			turn = false
		case <-again.C:
			turn = true
		}
		again.Stop()
		if sv.ctx.Err() != nil || isClosed(in.gone) {
			return
		}
		if live {
			wait = lookFirst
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

// check tests whether the instance listens on its port and passes its ready path.
func (in *instance) check(ctx context.Context, deep, wasLive bool) checkResult {
	r := checkResult{SocketState: in.proc.Inspect(in.addr, deep || wasLive)}
	if !r.Listening() && deep {
		r.lines = in.output.LastLines(shownLines)
	}
	r.live = r.Listening() && !r.Stopped
	if path := in.rec.Assignment.Template.ReadyPath; r.live && path != "" {
		if r.Detail = ready(ctx, in.addr, path); r.Detail != "" {
			r.live, r.lines = false, in.output.LastLines(shownLines)
		}
	}
	return r
}

// ready asks the ready path, and says why the answer is not one of a ready
// instance; empty means that it is.
func ready(ctx context.Context, addr netip.AddrPort, path string) string {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	if len(path) == 0 || path[0] != '/' {
		path = "/" + path
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr.String()+path, nil)
	if err != nil {
		return fmt.Sprintf("ready path %s cannot be asked: %v", path, err)
	}
	req.Header.Set("User-Agent", "fairlead-host")
	once := &http.Transport{DisableKeepAlives: true}
	resp, err := once.RoundTrip(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("ready path %s does not answer within %s", path, lookTimeout)
	}
	if err != nil {
		return fmt.Sprintf("ready path %s does not answer: %v", path, err)
	}
	resp.Body.Close()
	if resp.StatusCode < 200 || resp.StatusCode > 399 {
		return fmt.Sprintf("ready path %s answers %s", path, resp.Status)
	}
	return ""
}

// saw applies what a look saw. Only a look at its turn ends the doubt of a
// gateway that was refused, so that a refusal cannot chase its own tail.
func (sv *supervisor) saw(in *instance, s checkResult, turn bool) (live bool) {
	if s.live && !in.rec.Offered {
		in.rec.Offered = true // recorded before any gateway can hold credits
		if err := sv.dir.Write(instanceFile(in.rec.ID), in.rec); err != nil {
			sv.log.Error("cannot record an offer", "instance", in.rec.ID, "error", err)
		}
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	was := in.state
	switch {
	case in.retiring || !in.runs():
		return true // at ease: nothing depends on it any more
	case s.live && was != workload.InstanceLive:
		in.state, in.detail, in.lastLines, in.liveSince = workload.InstanceLive, "", nil, time.Now()
		in.wasLive = true
		sv.credits.Offer(in.rec.ID)
	case s.live && turn:
		sv.credits.Confirm(in.rec.ID)
	case !s.live && was == workload.InstanceLive:
		in.lived = in.liveFor()
		in.state, in.liveSince = workload.InstanceStarting, time.Time{}
	}
	s = in.listenLocked(s, sv.cfg.Timing.DeafFor)
	changed := in.state != was || in.deaf
	if !s.live && s.Detail != "" && s.Detail != in.detail {
		in.detail, changed = s.Detail, true
	}
	if s.lines != nil && !slices.Equal(s.lines, in.lastLines) {
		in.lastLines, changed = s.lines, true
	}
	if changed {
		sv.outgoing.touchLocked(in)
		if slot := sv.slots[in.slot()]; slot != nil {
			slot.stir()
		}
	}
	return s.live
}

// listenLocked notes whether an instance that was live still listens; its
// deafness ends in its replacement. A ready path that fails is no deafness: what
// it depends on may be down for all, and a new process would not help.
func (in *instance) listenLocked(s checkResult, deafFor time.Duration) checkResult {
	switch {
	case s.Listening():
		in.heard, in.deaf = time.Now(), false
	case in.wasLive && !s.Unknown:
		silence := time.Since(in.heard)
		detail := fmt.Sprintf("no longer listens on its PORT %d (it did until %.0f s ago)", in.rec.Port, silence.Seconds())
		if s.Detail != "" && s.Detail != process.NotListening(in.rec.Port) {
			detail += "; " + s.Detail
		}
		s.Detail, in.deaf = detail, silence >= deafFor
	}
	return s
}
