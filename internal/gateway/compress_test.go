package gateway_test

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestCompression_NeedsTheServiceAndTheClient(t *testing.T) {
	t.Parallel()
	page := strings.Repeat("<p>some text</p>", 20_000)
	for _, tc := range []struct {
		enabled          bool
		accept           string
		coding, vary, id string
	}{
		{true, "gzip", "gzip", "Cookie Accept-Encoding", `W/"1"`},
		{true, "identity", "", "Cookie Accept-Encoding", `"1"`},
		{false, "gzip", "", "Cookie", `"1"`},
	} {
		r := newFixture(t, withAttributes(view.Attributes{Compression: tc.enabled}))
		r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", fmt.Sprint(len(page)))
			w.Header().Set("Etag", `"1"`)
			w.Header().Set("Vary", "Cookie")
			io.WriteString(w, page)
		}))
		q := r.request("GET", "hello.localhost", "/", nil)
		q.Header.Set("Accept-Encoding", tc.accept)
		resp, body := r.do(q)
		if h := resp.Header; h.Get("Content-Encoding") != tc.coding || strings.Join(h["Vary"], " ") != tc.vary || h.Get("Etag") != tc.id {
			t.Fatalf("%+v: header = %v", tc, h)
		}
		if tc.coding != "" {
			decoder, err := gzip.NewReader(strings.NewReader(body))
			if err != nil || len(body) > len(page)/10 {
				t.Fatalf("%d bytes, %v", len(body), err)
			}
			decoded, err := io.ReadAll(decoder)
			if body = string(decoded); err != nil {
				t.Error(err)
			}
		}
		if body != page {
			t.Errorf("%+v: the page has changed", tc)
		}
	}
}

func TestCompression_DelaysNoPartAndHidesNoFailure(t *testing.T) {
	t.Parallel()
	r := newFixture(t, withAttributes(view.Attributes{Compression: true}))
	fail := make(chan struct{})
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "first\n")
		w.(http.Flusher).Flush()
		<-fail
		panic(http.ErrAbortHandler)
	}))
	resp := r.open("/")
	br := bufio.NewReader(resp.Body)
	if line, err := br.ReadString('\n'); line != "first\n" || !resp.Uncompressed {
		t.Errorf("read %q, %v; compressed: %t", line, err, resp.Uncompressed)
	}
	close(fail)
	if _, err := io.ReadAll(br); err == nil {
		t.Error("the response appears complete")
	}
}
