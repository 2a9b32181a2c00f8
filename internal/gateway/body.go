package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
)

var (
	errBadBody      = errors.New("cannot read request body")
	errBodyTooLarge = errors.New("the request body exceeds its route's limit")
)

// requestBody supplies a request's body to each attempt. Any number of them can send one that is whole.
type requestBody struct {
	x      *exchange
	inline []byte
	upload *upload // nil unless the body is read in the background
	// whole is set if all of the body, with length bytes, was received before the first attempt.
	whole  bool
	length int64
}

// upload reads a body into a pipe on its own goroutine, so that an attempt can end while the client is idle and the
// next one loses no data.
type upload struct {
	x      *exchange
	source io.Reader
	pipe   *spool.Pipe

	awaitsContinue bool          // the client sends the body after 100 Continue
	requestTimeout time.Duration // restarts whenever the upload progresses
	connection     []string      // the client's Connection header
	trailer        http.Header   // the declared trailers; nil if there can be none
	finalTrailer   http.Header   // those that were received; set before the pipe ends

	starting sync.Once
	running  sync.WaitGroup
}

// prepare receives the body or starts to stream it. On failure, it returns the cause for [exchange.failCanceled].
func (b *requestBody) prepare() error {
	x, r := b.x, b.x.r
	if r.ContentLength == 0 {
		return nil
	}
	facts := uploadFacts{
		length: r.ContentLength, contentType: r.Header.Get("Content-Type"), hasTrailer: r.Trailer != nil,
		fastClient: x.g.forCaller, relayed: x.crossing != nil, awaitsContinue: httpserver.ExpectsContinue(r),
		service: x.svc.attributes(),
	}
	mode := facts.mode()
	switch mode {
	case inlineUpload:
		return b.readInline()
	case streamedUpload:
		b.upload = x.newUpload(spool.Unbudgeted, facts.awaitsContinue)
		if !facts.awaitsContinue { // otherwise the instance may refuse the body
			b.upload.start()
		}
		return nil
	}
	b.upload = x.newUpload(maxBufferedRequest, facts.awaitsContinue)
	delete(r.Header, "Expect")
	b.upload.start()
	if err := b.upload.await(mode); err != nil {
		return err
	}
	b.length, b.whole = b.upload.pipe.Written()
	return nil
}

func (b *requestBody) readInline() error {
	x := b.x
	limit := x.g.cfg.BodyTimeout + timeAtMinUploadRate(x.r.ContentLength)
	rc := http.NewResponseController(x.w)
	_ = rc.SetReadDeadline(time.Now().Add(limit)) // if this fails, so does the read
	data := make([]byte, x.r.ContentLength)
	if _, err := io.ReadFull(x.r.Body, data); errors.Is(err, os.ErrDeadlineExceeded) {
		return uploadTimeout
	} else if err != nil {
		return errBadBody
	}
	_ = rc.SetReadDeadline(time.Time{})
	b.inline = data
	b.length = int64(len(data))
	b.whole = true
	return nil
}

// newUpload returns an upload that holds up to limit bytes of the request's body.
func (x *exchange) newUpload(limit int64, awaitsContinue bool) *upload {
	r := x.r
	u := &upload{
		x: x, source: r.Body, pipe: x.g.buffers.NewReplayPipe(limit),
		awaitsContinue: awaitsContinue, requestTimeout: x.firstByteTimeout(), connection: r.Header["Connection"],
	}
	if r.Trailer != nil || len(r.TransferEncoding) > 0 {
		u.trailer = http.Header{}
		u.copyTrailers(u.trailer)
	}
	if p := x.bodyLimit; p != nil {
		u.source = http.MaxBytesReader(nil, r.Body, p.MaxBodyBytes)
	}
	return u
}

func (u *upload) start() {
	u.starting.Do(func() { u.running.Go(u.run) })
}

func (u *upload) run() {
	if u.awaitsContinue {
		u.x.interim.sendContinue()
	}
	buffer := takeCopyBuffer(u.x.r.ContentLength)
	defer buffer.release()
	timer := uploadTimer{timeout: u.x.g.cfg.BodyTimeout}
	for {
		start := time.Now()
		u.x.watchdog.set(uploadTimeout, start.Add(timer.nextReadTimeout()))
		n, err := u.source.Read(buffer.space)
		timer.record(n, time.Since(start))
		u.received(err)
		if err == io.EOF && u.x.r.Trailer != nil {
			u.finalTrailer = http.Header{}
			u.copyTrailers(u.finalTrailer)
		}
		if u.pipe.Append(buffer.space[:n], err) != nil || err != nil {
			return
		}
	}
}

// received keeps upload time from counting against the instance, and cancels a failed upload. It is
// called after each read, before an attempt gets the result.
func (u *upload) received(err error) {
	d := &u.x.watchdog
	d.postpone(instanceTimeout, time.Now().Add(u.requestTimeout))
	d.clear(uploadTimeout)
	if err == nil || err == io.EOF {
		return
	}
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		d.cancel(errBodyTooLarge)
	} else if _, network := errors.AsType[net.Error](err); network || errors.Is(err, io.ErrUnexpectedEOF) || u.x.r.ProtoMajor == 2 {
		d.cancel(nil) // the connection or stream is gone
	} else {
		d.cancel(fmt.Errorf("%w: %w", errBadBody, err))
	}
}

// await waits until the body has ended, has filled its pipe or has turned out to be a stream.
func (u *upload) await(mode uploadMode) error {
	var probe <-chan time.Time
	if mode == probedUpload {
		probe = time.After(streamProbeTime)
	}
	for {
		select {
		case <-u.pipe.Settled():
			return context.Cause(u.x.ctx)
		case <-u.x.ctx.Done():
			return context.Cause(u.x.ctx)
		case <-probe:
			if n, _ := u.pipe.Written(); n < streamProbeBytes {
				u.pipe.SetLimit(spool.Unbudgeted)
				return nil
			}
		}
	}
}

func (u *upload) copyTrailers(dst http.Header) {
	for name, values := range u.x.r.Trailer {
		if allowedTrailer(name, u.connection) && !namesField(u.x.vouched, name) {
			dst[name] = values
		}
	}
}

// uploadReader is one attempt's reader of an upload.
type uploadReader struct {
	io.ReadCloser
	upload  *upload
	trailer http.Header // filled in at the end of the body; may be nil
}

func (r *uploadReader) Read(p []byte) (int, error) {
	r.upload.start()
	n, err := r.ReadCloser.Read(p)
	if err == io.EOF && r.trailer != nil {
		maps.Copy(r.trailer, r.upload.finalTrailer)
	}
	return n, err
}

var chunked = []string{"chunked"}

// attach sets the body of an attempt's request. A whole one has a length, without which many programs read nothing.
func (b *requestBody) attach(out *http.Request) {
	u := b.upload
	if u == nil {
		switch out.ContentLength = b.length; {
		case b.length > upstream.MaxInlineBody: // a mirror's copy
			out.Body = io.NopCloser(bytes.NewReader(b.inline))
		case b.length > 0:
			out.Body = upstream.NewInlineBody(b.inline)
		}
		return
	}
	switch {
	case b.whole && len(u.finalTrailer) == 0:
		out.ContentLength = b.length
	case u.trailer != nil:
		out.ContentLength = -1
		out.Trailer = maps.Clone(u.trailer)
	default:
		out.ContentLength = b.x.r.ContentLength
	}
	if out.ContentLength < 0 {
		out.TransferEncoding = chunked
	}
	if out.ContentLength != 0 {
		out.Body = &uploadReader{u.pipe.Open(), u, out.Trailer}
	}
}

// rewind prepares for another attempt, and reports whether the body can be sent again.
func (b *requestBody) rewind() bool { return b.upload == nil || b.upload.pipe.Rewind() }

// complete reports whether the whole body has been received.
func (b *requestBody) complete() bool {
	if b.whole || b.upload == nil {
		return b.whole || b.x.r.ContentLength == 0
	}
	_, complete := b.upload.pipe.Written()
	return complete
}

// stop ends all reading from the client, and frees the body.
func (b *requestBody) stop() {
	if !b.complete() {
		_ = http.NewResponseController(b.x.w).SetReadDeadline(longAgo)
	}
	if u := b.upload; u != nil {
		u.starting.Do(func() {})
		u.pipe.Close()
		u.running.Wait()
	}
}
