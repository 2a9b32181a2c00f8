package gateway

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
)

// clientPatience is the total time for which a client's writes may keep an instance waiting, before the rest of its
// response is buffered.
const clientPatience = 20 * time.Millisecond

// download reads the body of a response. While the client keeps up, it reads only on demand. Otherwise it reads ahead,
// so that the instance is free as soon as it has sent everything.
type download struct {
	attempt *attempt
	source  *http.Response
	ahead   *readAhead // nil until a write could keep the instance waiting
}

// readAhead takes over the reading of a response when its timer fires, which can happen only during a write.
type readAhead struct {
	timer    *time.Timer
	patience time.Duration // what is left
	writing  time.Time     // when the timer was set; zero if it is not
	pipe     *spool.Pipe
	reader   io.Reader // of pipe; nil until the timer has fired
	done     chan struct{}
}

func (d *download) read(p []byte) (int, error) {
	if d.ahead == nil || d.ahead.reader == nil {
		return d.attempt.readResponse(d.source, p)
	}
	if cause := context.Cause(d.attempt.ctx); cause != nil {
		return 0, cause
	}
	return d.ahead.reader.Read(p)
}

// readResponse reads from the instance. At the end of the body, it frees the connection and the credit.
func (a *attempt) readResponse(resp *http.Response, p []byte) (int, error) {
	x := a.exchange
	x.watchdog.set(instanceTimeout, time.Now().Add(x.firstByteTimeout()))
	n, err := resp.Body.Read(p)
	x.watchdog.clear(instanceTimeout)
	if err == io.EOF {
		a.close()
	}
	return n, err
}

// beginWrite precedes a write to the client after which there is more to read.
func (d *download) beginWrite() {
	a, source := d.attempt, d.source
	switch {
	case a.openEnded || source.ContentLength > maxBufferedResponse:
	case d.ahead == nil:
		r := &readAhead{patience: clientPatience, writing: time.Now(), done: make(chan struct{})}
		r.pipe = a.exchange.g.buffers.NewPipe(maxBufferedResponse)
		r.timer = time.AfterFunc(r.patience, func() { r.run(a, source) })
		d.ahead = r
	case d.ahead.reader == nil:
		d.ahead.writing = time.Now()
		d.ahead.timer.Reset(d.ahead.patience)
	}
}

// endWrite follows every write to the client.
func (d *download) endWrite() {
	r := d.ahead
	if r == nil || r.writing.IsZero() {
		return
	}
	if r.timer.Stop() {
		r.patience -= time.Since(r.writing)
	} else {
		r.reader = r.pipe.Open()
	}
	r.writing = time.Time{}
}

func (r *readAhead) run(a *attempt, resp *http.Response) {
	defer close(r.done)
	buffer := takeCopyBuffer(resp.ContentLength)
	defer buffer.release()
	for {
		n, err := a.readResponse(resp, buffer.space)
		if r.pipe.Append(buffer.space[:n], err) != nil || err != nil {
			return
		}
	}
}

// close frees what was read ahead. Unless the body has ended, the attempt must have been canceled.
func (d *download) close() {
	if r := d.ahead; r != nil && r.reader != nil {
		r.pipe.Close()
		<-r.done
	}
}
