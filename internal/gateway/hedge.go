package gateway

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/view"
)

// hedgeRetryInterval is how often a stalled request asks for a hedge while the budget has none.
const hedgeRetryInterval = 250 * time.Millisecond

// errOvertaken cancels a request whose hedge has a response.
var errOvertaken = errors.New("the baseline has answered first")

// hedge sends a copy of a request to the baseline once that has stalled on the revision. Whichever is answered first
// gets the client's connection.
//
//	waiting ─► racing ─► won
//	   └─────────┴─────► withdrawn, as soon as the request has a result of its own
type hedge struct {
	request *exchange
	svc     *service // the request's, when it had the trial

	mu       sync.Mutex
	stage    hedgeStage
	timer    *time.Timer // nil until it has had to wait longer
	refused  bool        // by the budget, at least once
	patience time.Duration
	copy     *exchange     // nil while it is waiting
	status   int           // of the response with which it has won
	yielded  chan struct{} // closed when the request no longer uses the client's connection
	done     chan struct{} // closed when the copy has ended
}

type hedgeStage uint8

const (
	hedgeWaiting hedgeStage = iota
	hedgeRacing
	hedgeWon
	hedgeWithdrawn
)

// armHedge prepares a hedge for a request that is about to go to the revision, if it may be sent twice. Only over
// HTTP/1.1 can an attempt outlast its request, to show whether it hangs.
func (x *exchange) armHedge() {
	copyable := x.body.upload == nil && x.info.upgrade == "" && !x.info.grpc
	revision := revisionOf(x.svc.splits[x.svc.trial.revision])
	if copyable && x.isSafe() && x.svc.attributes().ProtocolOf(revision) == view.HTTP {
		x.allowHedge()
	}
}

func (h *hedge) run() {
	if h.beginRace() {
		defer close(h.done)
		h.copy.runErrand()
	}
}

// beginRace makes the copy, unless that is no longer needed or not yet allowed.
func (h *hedge) beginRace() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stage != hedgeWaiting {
		return false
	}
	x := h.request
	h.patience = h.svc.memory.Patience(x.r.Method, x.r.URL.Path)
	if left := h.patience - time.Since(x.start); left > 0 {
		h.timer = time.AfterFunc(left, h.run)
		return false
	}
	if !h.svc.baselineReady() || !h.svc.trial.MayHedge(rescue.PathOf(x.r.Method, x.r.URL.Path), h.refused) {
		h.refused = true
		h.timer = time.AfterFunc(hedgeRetryInterval, h.run)
		return false
	}
	c := x.g.newErrand(forHedge, h.svc, x.r.Clone(x.r.Context()), x.deadline)
	c.hedge, c.watchdog.w = h, x.w
	c.decision, c.authCookies, c.spelling, c.entry.Route = x.decision, x.authCookies, x.spelling, x.entry.Route
	c.body.inline, c.body.whole, c.body.length = x.body.inline, x.body.whole, x.body.length
	h.stage, h.copy = hedgeRacing, c
	h.yielded, h.done = make(chan struct{}), make(chan struct{})
	return true
}

// overtaken reports whether a hedge has answered a client's request. If not, it never will.
func (x *exchange) overtaken() bool {
	if h := x.stall.endHedging(); h != nil && !h.withdraw() {
		x.hedge = h
	}
	return x.purpose == forClient && x.hedge != nil
}

// withdraw ends the hedge, and returns false if that has already won.
func (h *hedge) withdraw() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch h.stage {
	case hedgeWon:
		return false
	case hedgeRacing:
		h.copy.watchdog.cancel(nil)
	}
	if h.timer != nil {
		h.timer.Stop()
	}
	h.stage = hedgeWithdrawn
	return true
}

// offerToClient gives a copy's response to the client, if it is the first success. Otherwise it stays discarded.
func (a *attempt) offerToClient(resp *http.Response) {
	x, h := a.exchange, a.exchange.hedge
	if a.classify(result{status: resp.StatusCode}, resp.Header) != rescue.Succeeded || !h.win(resp.StatusCode) {
		return
	}
	x.interim.close()
	<-h.yielded
	x.w = h.request.w
}

func (h *hedge) win(status int) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stage != hedgeRacing {
		return false
	}
	h.stage, h.status = hedgeWon, status
	h.request.watchdog.cancel(errOvertaken)
	return true
}

// finishHedge follows a request's last attempt. If that was overtaken, it lets the copy respond.
func (x *exchange) finishHedge() {
	if !x.overtaken() {
		return
	}
	h := x.hedge
	x.noteOvertaken() // it may have been in a queue
	x.interim.close()
	close(h.yielded)
	<-h.done
	x.rescue.discarded++
	x.result, x.group, x.entry.inst, x.entry.table = h.copy.result, h.copy.group, h.copy.entry.inst, h.copy.entry.table
	if x.result.aborted {
		x.abort()
	}
}

// noteOvertaken tells the trial, once.
func (x *exchange) noteOvertaken() {
	if x.rescue.straggler == nil {
		x.rescue.straggler = new(x.rescue.Overtaken(strconv.Itoa(x.hedge.status)))
	}
}

// followStall waits for the response to an attempt that was overtaken, and records it. The instance cannot tell
// that the client has gone.
func (a *attempt) followStall(ctx context.Context) {
	x := a.exchange
	failUnanswered := func() {
		a.countRouteFailure()
		x.rescue.straggler.Failed(rescue.NoResponse)
	}
	hang := time.AfterFunc(rescue.HangFactor*x.hedge.patience-time.Since(a.start), failUnanswered)
	resp, err := a.call.Resume(ctx, x.hedge.copy.r.Method)
	switch {
	case !hang.Stop(), errors.Is(ctx.Err(), context.Canceled): // it was counted, or the proxy gave up
	case err != nil:
		failUnanswered()
	default:
		a.latency = time.Since(a.start)
		a.recordLateResponse(resp)
	}
}

func (a *attempt) recordLateResponse(resp *http.Response) {
	r := result{status: resp.StatusCode}
	a.recordResponse(&r)
	if a.classify(r, resp.Header) == rescue.Failed {
		a.exchange.rescue.straggler.Failed(strconv.Itoa(r.status))
	}
}
