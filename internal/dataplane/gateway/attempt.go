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
	x       *exchange
	backend *backend
	c       *upstreamConn // nil until connected
	head    head
	// latency is the time from the end of the request to the final response header. It is zero if the
	// response came first.
	latency time.Duration
	// hasTrailers is set if the response header declares trailers.
	hasTrailers bool
	// bodyAttached records that the request body is being, or has been, written to c.
	bodyAttached bool
	// responseStarted is set once the first response byte has arrived.
	responseStarted bool
	// Counts of reads from this instance, and of responses from all instances that share its queue,
	// taken before sending. If the client gives up, they show if only this instance was silent.
	readsBefore, responsesBefore uint64
	clientWriteFailed            bool
	// reuse is set if the response is complete and the connection can be pooled.
	reuse, closed bool
}

// try sends the request to its assigned instance and reports whether it should be retried.
func (x *exchange) try() (retry bool) {
	a := attempt{x: x, backend: x.ticket.inst.Owner.(*backend)}
	refused, start := false, time.Now()
	// Finish with the connection before freeing the credit, even if a panic aborts the response.
	defer func() {
		a.close()
		a.backend.outcomes.timing.Record(0, time.Since(start))
		if refused {
			a.backend.releaseRefused()
		} else {
			a.backend.release()
		}
	}()
	err := a.roundTrip()
	a.recordOutcome(err)
	if err == nil {
		return false
	}
	refused = a.c == nil && errors.Is(err, syscall.ECONNREFUSED)
	a.close() // close first, so that the count of written bytes is final
	return a.handleError(err)
}

// close returns the instance connection to its pool if it is reusable, or else closes it.
func (a *attempt) close() {
	if a.c == nil || a.closed {
		return
	}
	a.closed = true
	if a.x.body.detach(a.c, a.reuse) {
		a.backend.pool.put(a.c)
	}
}

// handleError reports whether the request should be retried. If not, it fails the request.
func (a *attempt) handleError(err error) bool {
	x := a.x
	nothingSent := a.c == nil || a.c.written.Load() == 0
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
		x.unsent++
	}
	// Attempts that sent nothing have a higher limit, because many instances can exit at once.
	withinLimit := x.retries+1-x.unsent <= maxRetries && x.unsent <= maxUnsent
	if safe && !x.sent1xx && x.body.canReplay() && withinLimit && x.timeUntilDeadline() > 0 {
		x.ticket.Avoid = a.backend.inst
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
	return a.x.describeTarget() + ", revision " + a.backend.inst.Revision + ": instance " + a.backend.inst.ID
}

// roundTrip sends the request and forwards the response. On error, at most 1xx responses have been
// forwarded.
func (a *attempt) roundTrip() error {
	x := a.x
	c, err := a.backend.pool.get(x.canceler, x.deadline)
	if err != nil {
		return err
	}
	a.c = c
	a.snapshotActivity()
	// A client disconnect or a body error closes the upstream connection.
	if !x.canceler.closeOnCancel(c) {
		return errCanceled
	}
	defer x.canceler.release()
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
	return a.respond(f)
}

// sendBody starts writing the request body. Later calls do nothing: the instance would parse a second
// copy as part of the body, or as another request.
func (a *attempt) sendBody() error {
	if a.bodyAttached {
		return nil
	}
	a.bodyAttached = true
	x := a.x
	x.body.start()
	if x.body.src != nil {
		// Only the response has a deadline, so that long uploads can finish.
		if err := a.c.tcp.SetWriteDeadline(time.Time{}); err != nil {
			return err
		}
	}
	return x.body.attach(a.c, x.deadline)
}

// readResponse forwards 1xx responses and returns the head of the final response.
func (a *attempt) readResponse() (head, error) {
	x, c := a.x, a.c
	for range max1xxResponses + 1 {
		if !a.bodyAttached {
			if err := a.awaitContinue(); err != nil {
				return head{}, err
			}
		}
		if _, err := c.br.Peek(1); err != nil {
			return head{}, unexpectedEOF(err)
		}
		a.responseStarted = true
		a.backend.shard.responses.Add(1)
		h, err := c.readHead()
		if err != nil {
			return head{}, unexpectedEOF(err)
		}
		switch {
		case h.status == http.StatusContinue:
			if err := a.sendBody(); err != nil {
				return head{}, err
			}
		case h.status < 200 && h.status != http.StatusSwitchingProtocols:
			x.forward1xx(h)
		default:
			return h, x.body.markResponded(c)
		}
	}
	return head{}, fmt.Errorf("%w: more than %d informational responses", errMalformed, max1xxResponses)
}

// awaitContinue waits up to continueWait for a response, and sends the body if none arrives.
func (a *attempt) awaitContinue() error {
	x, c := a.x, a.c
	if err := c.tcp.SetReadDeadline(earlier(x.deadline, time.Now().Add(continueWait))); err != nil {
		return err
	}
	_, err := c.br.Peek(1)
	if e := c.tcp.SetReadDeadline(x.deadline); e != nil {
		return e
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return unexpectedEOF(err)
	}
	return a.sendBody()
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
