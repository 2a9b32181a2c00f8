package gateway_test

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
)

// A second copy of a body corrupts a large upload. After a small one, the instance parses the copy
// as another request, and the next client on that connection receives its response.
func TestExpectContinue_BodyIsSentOnce(t *testing.T) {
	t.Parallel()
	const proceed, hints = "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 103 Early Hints\r\n\r\n"
	const smuggled = "GET /hidden HTTP/1.1\r\nHost: x\r\n\r\n"
	var large strings.Builder
	for i := range 300_000 {
		fmt.Fprintln(&large, i)
	}
	for _, tc := range []struct {
		name, body string
		chunked    bool
		// The instance writes early before the body arrives, and late after its first byte.
		early, late string
	}{
		{name: "late", body: smuggled, late: proceed},
		{name: "late with a large body", body: large.String(), late: proceed},
		{name: "late with a chunked body", body: smuggled, chunked: true, late: proceed},
		{name: "repeated", body: smuggled, early: proceed, late: proceed},
		{name: "late after early hints", body: smuggled, early: hints, late: proceed},
	} {
		t.Run(tc.name, func(t *testing.T) {
			r := newFixture(t, streamRequests)
			r.serveRaw(1, func(c net.Conn) {
				br := bufio.NewReader(c)
				for {
					q, err := http.ReadRequest(br)
					if err != nil {
						return
					}
					if q.URL.Path == "/hidden" {
						t.Error("the instance parsed the body as a request")
					}
					if q.Header.Get("Expect") != "" {
						io.WriteString(c, tc.early)
						br.Peek(1)
						io.WriteString(c, tc.late)
					}
					body, _ := io.ReadAll(q.Body)
					reply := fmt.Sprintf("%s %x", q.URL.Path, sha256.Sum256(body))
					fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(reply), reply)
				}
			})
			for _, step := range []struct{ path, body string }{{"/upload", tc.body}, {"/next", ""}} {
				q := r.request("POST", "hello.localhost", step.path, strings.NewReader(step.body))
				if step.body != "" {
					q.Header.Set("Expect", "100-continue")
					if tc.chunked {
						q.ContentLength = -1
					}
				}
				want := fmt.Sprintf("%s %x", step.path, sha256.Sum256([]byte(step.body)))
				if _, got := r.do(q); got != want {
					t.Errorf("response = %q, want %q", got, want)
				}
			}
		})
	}
}
