package gateway

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/klauspost/compress/gzip"
	"golang.org/x/net/http/httpguts"

	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
)

// minCompressed is the size in bytes below which a response fits one packet anyway.
const minCompressed = 1 << 10

// compressor writes a response's body with gzip.
type compressor struct{ gzip *gzip.Writer }

var compressors = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(nil, 3) // the level is valid; higher ones gain little for their time
	return &compressor{w}
}}

// startCompression compresses the response if its service asks for that and its client allows it. h is the header
// that the client will receive.
func (x *exchange) startCompression(resp *http.Response, h http.Header) {
	if !x.svc.attributes().Compression || x.g.forCaller || x.fromGateway || !isCompressible(resp.StatusCode, h) {
		return
	}
	if !httpguts.HeaderValuesContainsToken(h["Vary"], "Accept-Encoding") {
		h["Vary"] = append(slices.Clip(h["Vary"]), "Accept-Encoding")
	}
	if x.r.Method == http.MethodHead || !acceptsGzip(x.r.Header["Accept-Encoding"]) {
		return
	}
	h["Content-Encoding"] = []string{"gzip"}
	delete(h, "Content-Length")
	delete(h, "Accept-Ranges")
	if tag := firstValue(h, "Etag"); strings.HasPrefix(tag, `"`) { // the bytes are no longer those that it names
		h["Etag"] = []string{"W/" + tag}
	}
	x.compressor = compressors.Get().(*compressor)
	x.compressor.gzip.Reset(x.w)
}

// isCompressible reports whether a response may be compressed, and would gain from it.
func isCompressible(status int, h http.Header) bool {
	describesBytes := func(name string) bool { return h[name] != nil }
	switch length, err := strconv.Atoi(firstValue(h, "Content-Length")); {
	case !http1.HasBody(http.MethodGet, status), status == http.StatusPartialContent, err == nil && length < minCompressed:
		return false
	case slices.ContainsFunc([]string{"Content-Encoding", "Content-Range", "Content-Digest", "Repr-Digest", "Digest", "Content-Md5"}, describesBytes):
		return false
	case httpguts.HeaderValuesContainsToken(h["Cache-Control"], "no-transform"):
		return false
	}
	switch mediaType := mediaTypeOf(firstValue(h, "Content-Type")); mediaType {
	case "text/event-stream":
		return false
	case "application/javascript", "application/x-javascript", "application/wasm", "application/x-ndjson", "font/otf", "font/ttf":
		return true
	default:
		return strings.HasPrefix(mediaType, "text/") ||
			isStructuredText(mediaType) && !hasAnyPrefix(mediaType, "application/grpc", "application/connect+")
	}
}

// acceptsGzip interprets the values of an Accept-Encoding field (RFC 9110, 12.5.3).
func acceptsGzip(values []string) bool {
	anyCoding := false
	for element := range listElements(values) {
		coding, parameter, _ := strings.Cut(strings.ToLower(element), ";")
		accepted := true
		if text, ok := strings.CutPrefix(strings.TrimSpace(parameter), "q="); ok {
			weight, err := strconv.ParseFloat(text, 64)
			accepted = err == nil && weight > 0
		}
		switch strings.TrimSpace(coding) {
		case "gzip":
			return accepted
		case "*":
			anyCoding = accepted
		}
	}
	return anyCoding
}

// write compresses p. If flush is set, the client can decode all that has been written.
func (c *compressor) write(p []byte, flush bool) error {
	if _, err := c.gzip.Write(p); err != nil || !flush {
		return err
	}
	return c.gzip.Flush()
}

// finishCompression ends a compressed body. One that is not finished cannot pass for complete.
func (x *exchange) finishCompression() error {
	c := x.compressor
	if c == nil {
		return nil
	}
	x.compressor = nil
	if err := x.writeToClient(c.gzip.Close); err != nil {
		return err
	}
	c.gzip.Reset(nil)
	compressors.Put(c)
	return nil
}
