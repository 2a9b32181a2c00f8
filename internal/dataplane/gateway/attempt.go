package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"syscall"
	"time"
)

// attempt is one try at sending a request to the instance that the queue assigned to it.
type attempt struct {
	exchange *exchange
	backend  *backend
	conn     *upstreamConn // nil until connected
	head     responseHead
	// latency is the time from the end of the request to the final response header. It is zero if the
	// response came first.
	latency time.Duration
	// hasTrailers is set if the response header declares trailers.
	hasTrailers bool
	// bodyAttached is set once writing the request body to conn has started.
	bodyAttached bool
	// responseStarted is set once the first response byte has arrived.
	responseStarted bool
	// Counts of reads from the instance and responses in its request group, taken just before sending.
	readsBefore, responsesBefore uint64
	clientWriteFailed            bool
	reusable                     bool // the response is complete, so conn can be pooled
	closed                       bool // close has released conn
}

// runAttempt sends the request to its assigned instance and reports whether to retry it.
func (x *exchange) runAttempt() (retry bool) {
	a := attempt{exchange: x, backend: x.entry.inst.UserData.(*backend)}
	refused, start := false, time.Now()
	// Finish with the connection before freeing the credit, even if a panic aborts the response.
	defer func() {
		a.close()
		a.backend.outcomes.timing.Record(0, time.Since(start))
		if refused {
			a.backend.releaseRefused()
		} else {
			a.backend.releaseCredit()
		}
	}()
	err := a.roundTrip()
	a.recordOutcome(err)
	if err == nil {
		return false
	}
	refused = a.conn == nil && errors.Is(err, syscall.ECONNREFUSED)
	a.close() // close first, so that the count of written bytes is final
	return a.handleError(err)
}

// close returns the instance connection to its pool if it is reusable, or else closes it.
func (a *attempt) close() {
	if a.conn == nil || a.closed {
		return
	}
	a.closed = true
	if a.exchange.body.detach(a.conn, a.reusable) {
		a.backend.pool.put(a.conn)
	}
}

// handleError reports whether the request should be retried. If not, it fails the request.
func (a *attempt) handleError(err error) bool {
	x := a.exchange
	nothingSent := a.conn == nil || a.conn.written.Load() == 0
	switch {
	case x.canceler.isCanceled():
		x.handleCanceled()
		return false
	case errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded):
		text := " did not respond within "
		if a.responseStarted {
			text = " did not finish sending response headers within "
		}
		x.fail(http.StatusGatewayTimeout, "deadline", a.describeTarget()+text+x.svc.firstByteTimeout().String())
		return false
	case errors.Is(err, errMalformed) || errors.Is(err, errHeadTooLarge):
		x.fail(http.StatusBadGateway, "bad-response", a.describeTarget()+": "+err.Error())
		return false
	}
	safe := nothingSent || x.idempotent()
	if nothingSent {
		x.unsentAttempts++
	}
	// Attempts that sent nothing have a higher limit, because many instances can exit at once.
	withinLimit := x.retries+1-x.unsentAttempts <= maxRetries && x.unsentAttempts <= maxUnsentAttempts
	if safe && !x.sent1xx && x.body.canReplay() && withinLimit && time.Until(x.deadline) > 0 {
		x.entry.Avoid = a.backend.inst
		return true
	}
	x.fail(http.StatusBadGateway, "instance-failed", a.describeTarget()+describeFailure(err, nothingSent, x.retries))
	return false
}

// describeFailure returns the part of an error message that follows the instance's name.
func describeFailure(err error, nothingSent bool, retries int) string {
	text := " could not be reached"
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		text = " refused the connection"
	case !nothingSent:
		text = " closed the connection before responding; the request may have been processed"
	}
	if retries > 0 {
		text += "; earlier attempts also failed"
	}
	return text
}

func (a *attempt) describeTarget() string {
	return a.exchange.describeTarget() + ", revision " + a.backend.inst.Revision + ": instance " + a.backend.inst.ID
}

// roundTrip sends the request and forwards the response. If it returns an error, the client has
// received nothing of the final response.
func (a *attempt) roundTrip() error {
	x := a.exchange
	c, err := a.backend.pool.get(x.canceler, x.deadline)
	if err != nil {
		return err
	}
	a.conn = c
	a.readsBefore, a.responsesBefore = a.backend.pool.reads.Load(), a.backend.queue.responses.Load()
	// A client disconnect or a body error closes the upstream connection.
	if !x.canceler.closeOnCancel(c) {
		return errCanceled
	}
	defer x.canceler.clearCloser()
	if err := c.tcp.SetDeadline(x.deadline); err != nil {
		return err
	}
	x.writeHead(c)
	if !x.expectsContinue() || x.body.started {
		if err := a.sendBody(); err != nil {
			return err
		}
	} else if err := c.bw.Flush(); err != nil {
		return err
	}
	h, err := a.readResponse()
	if err != nil {
		return err
	}
	f, err := h.framing(x.r.Method)
	if err != nil {
		return err
	}
	if h.status == http.StatusSwitchingProtocols {
		return a.switchProtocols(h)
	}
	a.latency = x.body.sinceSent()
	a.head, a.hasTrailers = h, f.chunked && len(h.header["Trailer"]) > 0
	return a.forwardResponse(f)
}

// sendBody starts writing the request body. Later calls do nothing: the instance would parse a second
// copy as part of the body, or as another request.
func (a *attempt) sendBody() error {
	if a.bodyAttached {
		return nil
	}
	a.bodyAttached = true
	x := a.exchange
	x.body.start()
	if x.body.src != nil {
		// Only the response has a deadline, so that long uploads can finish.
		if err := a.conn.tcp.SetWriteDeadline(time.Time{}); err != nil {
			return err
		}
	}
	return x.body.attach(a.conn, x.deadline)
}

// readResponse forwards 1xx responses and returns the head of the final response.
func (a *attempt) readResponse() (responseHead, error) {
	x, c := a.exchange, a.conn
	for range max1xxResponses + 1 {
		if !a.bodyAttached {
			if err := a.awaitContinue(); err != nil {
				return responseHead{}, err
			}
		}
		if _, err := c.br.Peek(1); err != nil {
			return responseHead{}, asUnexpectedEOF(err)
		}
		a.responseStarted = true
		a.backend.queue.responses.Add(1)
		h, err := c.readHead()
		if err != nil {
			return responseHead{}, asUnexpectedEOF(err)
		}
		switch {
		case h.status == http.StatusContinue:
			if err := a.sendBody(); err != nil {
				return responseHead{}, err
			}
		case h.status < 200 && h.status != http.StatusSwitchingProtocols:
			x.forward1xx(h)
		default:
			return h, x.body.markResponded(c)
		}
	}
	return responseHead{}, fmt.Errorf("%w: more than %d informational responses", errMalformed, max1xxResponses)
}

// awaitContinue waits up to continueWait for a response, and sends the body if none arrives.
func (a *attempt) awaitContinue() error {
	x, c := a.exchange, a.conn
	if err := c.tcp.SetReadDeadline(earlierTime(x.deadline, time.Now().Add(continueWait))); err != nil {
		return err
	}
	_, err := c.br.Peek(1)
	if e := c.tcp.SetReadDeadline(x.deadline); e != nil {
		return e
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return asUnexpectedEOF(err)
	}
	return a.sendBody()
}

func earlierTime(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func asUnexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
