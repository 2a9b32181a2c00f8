package standby

import (
	"bytes"
	"encoding/binary"
	"io"
	"maps"
	"net/http"
	"strings"
)

// envelopeHeaderBytes is the size of the flags and length that precede each message of a Connect or gRPC stream.
const envelopeHeaderBytes = 5

// forwardedStream is the body of a streaming response from the leader. If the leader's connection breaks, it
// ends with an error in the stream's protocol. Otherwise the client would get an HTTP/2 reset, which it
// reports as an internal error and does not retry.
type forwardedStream struct {
	io.ReadCloser
	resp       *http.Response
	writeError func(http.ResponseWriter, error)

	pending bytes.Buffer // holds only whole messages, because an error cannot follow part of one
	ended   bool
}

// reportBrokenStream replaces the body of resp with a forwardedStream, if it is a Connect or gRPC stream.
func reportBrokenStream(resp *http.Response, writeError func(http.ResponseWriter, error)) {
	if protocol, _, _ := strings.Cut(resp.Header.Get("Content-Type"), "+"); protocol == "application/connect" || protocol == "application/grpc" {
		resp.Body = &forwardedStream{ReadCloser: resp.Body, resp: resp, writeError: writeError}
	}
}

func (s *forwardedStream) Read(p []byte) (int, error) {
	if s.pending.Len() > 0 || s.ended {
		return s.pending.Read(p)
	}
	n, err := io.CopyN(&s.pending, s.ReadCloser, envelopeHeaderBytes)
	if err == nil {
		_, err = io.CopyN(&s.pending, s.ReadCloser, int64(binary.BigEndian.Uint32(s.pending.Bytes()[1:])))
	}
	if s.ended = err != nil; s.ended && (n > 0 || err != io.EOF) {
		// Connect has the error in a last message, and gRPC in the trailers.
		s.pending.Reset()
		trailer := http.Header{}
		s.writeError(responseBuffer{&s.pending, trailer}, err)
		maps.DeleteFunc(trailer, func(name string, _ []string) bool { return !strings.HasPrefix(name, "Grpc-") })
		s.resp.Trailer = trailer
	}
	return s.pending.Read(p)
}

// responseBuffer is an [http.ResponseWriter] that discards the status.
type responseBuffer struct {
	io.Writer
	header http.Header
}

func (b responseBuffer) Header() http.Header { return b.header }
func (responseBuffer) WriteHeader(int)       {}
