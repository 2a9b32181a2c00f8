package gateway

import (
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/view"
)

// A slow client must not occupy an instance, so ordinary bodies are buffered. This file decides which are ordinary.

// Limits on the size of one buffered body, in bytes. What is larger streams.
const (
	maxBufferedRequest  = 64 << 20
	maxBufferedResponse = 256 << 20
)

// gatewayBuffers limits all of a gateway's buffered bodies together.
var gatewayBuffers = spool.Limits{MemoryPerBody: 16 << 20, Memory: 64 << 20, Disk: 2 << 30, FreeDisk: 1 << 30}

// callerBuffers holds the bodies of all Dispatchers. Their clients are on the same machine, so they need no disk.
var callerBuffers = spool.NewStore("", spool.Limits{MemoryPerBody: 16 << 20, Memory: 64 << 20})

// A body of unknown length and purpose is taken for a stream if it has less than streamProbeBytes after streamProbeTime.
// Its client may be waiting for the response before it sends more.
const (
	streamProbeTime  = 2 * time.Second
	streamProbeBytes = 16 << 10
)

// uploadMode is how a request's body reaches the instance.
type uploadMode int

const (
	noUpload       uploadMode = iota
	inlineUpload              // it is small, and is read at once
	bufferedUpload            // it is received before an instance is assigned, as far as it fits
	probedUpload              // it is buffered unless it begins like a stream
	streamedUpload            // it is forwarded as it arrives
)

// uploadFacts is what decides a request's uploadMode.
type uploadFacts struct {
	length      int64 // -1 if it is unknown
	contentType string
	hasTrailer  bool
	// fastClient is set if the client is a local program, and relayed if it is a gateway that has already chosen.
	fastClient, relayed bool
	awaitsContinue      bool
	service             *view.Attributes
}

func (f uploadFacts) mode() uploadMode {
	switch {
	case f.length == 0:
		return noUpload
	case f.length > 0 && f.length <= upstream.MaxInlineBody && !f.hasTrailer && !f.awaitsContinue:
		return inlineUpload
	case f.relayed, f.service.StreamRequests, f.length > maxBufferedRequest:
		return streamedUpload
	case f.length > 0 && f.fastClient:
		return streamedUpload
	case f.length > 0:
		return bufferedUpload
	case f.service.Protocol == view.HTTP2 || f.service.Protocol == view.GRPC: // such programs need no length
		return streamedUpload
	}
	switch mediaType := mediaTypeOf(f.contentType); {
	case hasAnyPrefix(mediaType, "application/grpc", "application/connect+", "text/event-stream", "audio/", "video/"):
		return streamedUpload
	case hasAnyPrefix(mediaType, "application/x-www-form-urlencoded", "multipart/form-data", "image/"), isStructuredText(mediaType):
		return bufferedUpload
	}
	return probedUpload
}

// mediaTypeOf returns a Content-Type in lower case, without its parameters.
func mediaTypeOf(contentType string) string {
	mediaType, _, _ := strings.Cut(contentType, ";")
	return strings.ToLower(strings.TrimSpace(mediaType))
}

func hasAnyPrefix(s string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(s, prefix) })
}

// isStructuredText reports whether a media type is a JSON or XML document.
func isStructuredText(mediaType string) bool {
	syntax := mediaType[strings.LastIndexAny(mediaType, "/+")+1:]
	return syntax == "json" || syntax == "xml"
}
