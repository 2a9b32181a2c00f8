package upstream

import (
	"bufio"
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"net/textproto"
	"os"
	"time"
)

// MaxSimpleBody is the size in bytes of a request body that a socket accepts even if the instance reads nothing.
const MaxSimpleBody = 16 << 10

// direct makes simple HTTP/1.1 requests in the caller's goroutine. An [http.ClientConn] passes each through two
// other goroutines, which costs a third of a proxy's CPU time. A connection gets one when it first needs it.
type direct struct {
	conn  *conn
	w     *bufio.Writer
	r     *bufio.Reader
	limit io.LimitedReader // beneath r

	body     io.Reader // of the current response
	reusable bool      // the response allows another request
	complete bool      // it has been read to its end
}

func newDirect(c *conn) *direct {
	d := &direct{conn: c, w: bufio.NewWriter(c), limit: io.LimitedReader{R: c}}
	d.r = bufio.NewReader(&d.limit)
	return d
}

func (c *Call) doDirect(ctx context.Context, req *http.Request) (*http.Response, error) {
	d := c.conn.direct
	d.complete, d.limit.N = false, maxResponseHeader
	c.stopAbort = context.AfterFunc(ctx, c.conn.abort)
	// The instance may have responded and closed without reading the whole request.
	writeErr := req.Write(d.w)
	if writeErr == nil {
		writeErr = d.w.Flush()
	}
	if writeErr == nil {
		c.sentAfter.Store(int64(max(1, time.Since(c.start))))
	} else if !c.conn.writeFailed {
		return nil, writeErr
	}
	for {
		resp, err := http.ReadResponse(d.r, req)
		switch {
		case err != nil:
			return nil, errors.Join(writeErr, err)
		case resp.StatusCode >= http.StatusOK || resp.StatusCode < http.StatusContinue || resp.StatusCode == http.StatusSwitchingProtocols:
			d.reusable, d.complete = writeErr == nil && !resp.Close && resp.StatusCode >= http.StatusOK, resp.Body == http.NoBody
			d.body, resp.Body, d.limit.N = resp.Body, d, math.MaxInt64
			return resp, nil
		case c.OnInterim != nil:
			if err := c.OnInterim(resp.StatusCode, textproto.MIMEHeader(resp.Header)); err != nil {
				return nil, err
			}
			d.limit.N = maxResponseHeader
		}
	}
}

// Read reads the response's body.
func (d *direct) Read(p []byte) (int, error) {
	n, err := d.body.Read(p)
	d.complete = d.complete || err == io.EOF
	return n, err
}

// Close does nothing, because [Call.Close] closes the connection if the body is incomplete.
func (d *direct) Close() error { return nil }

// finish ends a request, and reports whether the connection can carry another.
func (d *direct) finish() bool {
	if d.body = nil; !d.complete || !d.reusable || d.r.Buffered() > 0 {
		return false
	}
	if d.conn.Conn == d.conn.socket {
		return true
	}
	// TLS may hold data that nobody asked for. With this deadline, it returns only that.
	_ = d.conn.socket.SetReadDeadline(time.Unix(1, 0))
	_, err := d.conn.Conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded) && d.conn.socket.SetReadDeadline(time.Time{}) == nil
}
