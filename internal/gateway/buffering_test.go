package gateway

import (
	"net/http"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestUploadMode(t *testing.T) {
	t.Parallel()
	const large = 1 << 20
	for _, tc := range []struct {
		facts uploadFacts
		want  uploadMode
	}{
		{uploadFacts{length: 0}, noUpload},
		{uploadFacts{length: 10}, inlineUpload},
		{uploadFacts{length: 10, awaitsContinue: true}, bufferedUpload},
		{uploadFacts{length: large, contentType: "video/mp4"}, bufferedUpload},
		{uploadFacts{length: large, fastClient: true}, streamedUpload},
		{uploadFacts{length: large, relayed: true}, streamedUpload},
		{uploadFacts{length: large, service: &view.Attributes{StreamRequests: true}}, streamedUpload},
		{uploadFacts{length: maxBufferedRequest + 1}, streamedUpload},
		{uploadFacts{length: -1}, probedUpload},
		{uploadFacts{length: -1, contentType: "application/x-ndjson"}, probedUpload},
		{uploadFacts{length: -1, contentType: "Application/JSON; charset=utf-8", fastClient: true}, bufferedUpload},
		{uploadFacts{length: -1, contentType: "application/soap+xml"}, bufferedUpload},
		{uploadFacts{length: -1, contentType: "multipart/form-data; boundary=x"}, bufferedUpload},
		{uploadFacts{length: -1, contentType: "application/grpc+json"}, streamedUpload},
		{uploadFacts{length: -1, contentType: "application/json", service: &view.Attributes{Protocol: view.HTTP2}}, streamedUpload},
	} {
		if tc.facts.service == nil {
			tc.facts.service = &defaultAttributes
		}
		if got := tc.facts.mode(); got != tc.want {
			t.Errorf("%+v: mode %d, want %d", tc.facts, got, tc.want)
		}
	}
}

func TestAcceptsGzip(t *testing.T) {
	t.Parallel()
	for field, want := range map[string]bool{
		"gzip, deflate, br": true, "GZIP;q=0.5": true, "*": true, "br, *;q=0.1": true,
		"": false, "identity": false, "gzip;q=0": false, "*, gzip; q=0.000": false, "*;q=0": false, "gzip;q=x": false,
	} {
		if got := acceptsGzip([]string{field}); got != want {
			t.Errorf("acceptsGzip(%q) = %t", field, got)
		}
	}
}

func TestIsCompressible(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		status      int
		name, value string // set in the header of an HTML page
		want        bool
	}{
		{200, "Content-Length", "1024", true},
		{404, "Content-Type", "application/problem+json", true},
		{200, "Content-Type", "image/svg+xml", true},
		{200, "Content-Length", "1023", false},
		{200, "Content-Type", "image/png", false},
		{200, "Content-Type", "", false},
		{200, "Content-Type", "text/event-stream", false},
		{200, "Content-Type", "application/grpc+json", false},
		{200, "Content-Encoding", "br", false},
		{200, "Content-Digest", "x", false},
		{200, "Cache-Control", "public, no-transform", false},
		{206, "Etag", "x", false},
		{304, "Etag", "x", false},
	} {
		h := http.Header{"Content-Type": {"text/html"}}
		h.Set(tc.name, tc.value)
		if got := isCompressible(tc.status, h); got != tc.want {
			t.Errorf("%d with %v: got %t", tc.status, h, got)
		}
	}
}
