package gateway

import (
	"context"
	"net/http"
	"sync"
	"time"
)

// A timeout is one of a request's time limits. As an error, it is why the request was canceled.
type timeout int

const (
	instanceTimeout timeout = iota // waiting for data from the instance
	uploadTimeout                  // waiting for data from the client
	downloadTimeout                // waiting for the client to accept data
	callTimeout                    // the deadline of a gRPC call
	numTimeouts
)

func (t timeout) Error() string {
	return [...]string{"instance", "upload", "download", "call"}[t] + " timed out"
}

// longAgo is a deadline that interrupts I/O at once.
var longAgo = time.Unix(1, 0)

// watchdog cancels a request when a deadline passes or the client disconnects. Deadlines change with
// every read and write but rarely expire, so they share one timer, which is reset only to fire
// sooner. It is safe for concurrent use.
type watchdog struct {
	w     http.ResponseWriter
	r     *http.Request
	began time.Time
	ctx   requestContext

	mu        sync.Mutex
	deadlines [numTimeouts]time.Time // zero means none
	disabled  [numTimeouts]bool
	timer     *time.Timer // nil once stopped
	nextCheck time.Time
	// If stalling is not nil, its checkStall is due at stallCheck.
	stalling   *exchange
	stallCheck time.Time
}

// start returns the context that the watchdog cancels. Call stop before the handler returns.
func (d *watchdog) start(w http.ResponseWriter, r *http.Request, now time.Time) context.Context {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ctx.init(r.Context())
	d.w, d.r, d.began = w, r, now
	d.timer, d.nextCheck = time.AfterFunc(minDisconnectInterval, d.check), now.Add(minDisconnectInterval)
	return &d.ctx
}

func (d *watchdog) cancel(cause error) { d.ctx.cancel(cause) }

func (d *watchdog) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}

func (d *watchdog) set(t timeout, deadline time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer == nil || d.disabled[t] {
		return
	}
	d.deadlines[t] = deadline
	if !deadline.IsZero() {
		d.checkByLocked(deadline)
	}
}

func (d *watchdog) checkByLocked(deadline time.Time) {
	if deadline.Before(d.nextCheck) {
		d.nextCheck = deadline
		d.timer.Reset(time.Until(deadline))
	}
}

// checkStallAt has x.checkStall called at the given time, in place of an earlier request.
func (d *watchdog) checkStallAt(x *exchange, due time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalling, d.stallCheck = x, due
	if d.timer != nil {
		d.checkByLocked(due)
	}
}

func (d *watchdog) checkStallLocked(now time.Time) {
	switch {
	case d.stalling == nil:
	case !d.stallCheck.After(now):
		go d.stalling.checkStall()
		d.stalling = nil
	case d.stallCheck.Before(d.nextCheck):
		d.nextCheck = d.stallCheck
	}
}

func (d *watchdog) clear(t timeout) { d.set(t, time.Time{}) }

// postpone moves a deadline to a later time, if it is set.
func (d *watchdog) postpone(t timeout, deadline time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.deadlines[t].IsZero() {
		d.deadlines[t] = deadline
	}
}

// disable removes a limit for the rest of the request.
func (d *watchdog) disable(t timeout) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.deadlines[t], d.disabled[t] = time.Time{}, true
}

// checkClient cancels an HTTP/1 request whose client has disconnected. Nothing else would notice.
func (d *watchdog) checkClient() {
	if d.r == nil { // a TCP connection has no watchdog
		return
	}
	if c, ok := http1Conn(d.r); ok && c.closed() {
		d.cancel(nil)
	}
}

func (d *watchdog) check() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer == nil {
		return
	}
	d.checkClient()
	now := time.Now()
	d.nextCheck = now.Add(min(max(now.Sub(d.began)/4, minDisconnectInterval), maxDisconnectInterval))
	for t := range numTimeouts {
		switch deadline := d.deadlines[t]; {
		case deadline.IsZero():
		case !deadline.After(now):
			d.expireLocked(t)
		case deadline.Before(d.nextCheck):
			d.nextCheck = deadline
		}
	}
	d.checkStallLocked(now)
	d.timer.Reset(d.nextCheck.Sub(now))
}

func (d *watchdog) expireLocked(t timeout) {
	if upload := d.deadlines[uploadTimeout]; t == instanceTimeout && !upload.IsZero() {
		d.deadlines[t] = upload // the instance is waiting for the client, whose own limit applies
		return
	}
	d.deadlines[t] = time.Time{}
	d.cancel(t)
	if t == downloadTimeout { // writes ignore the context
		_ = http.NewResponseController(d.w).SetWriteDeadline(longAgo)
	}
}
