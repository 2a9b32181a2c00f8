package gateway_test

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/fairlead-platform/fairlead/internal/gateway/http1"
)

// These tests check that messages cross the gateway as they were sent.

// readHead returns the next head on a connection verbatim, or "" at its end.
func readHead(br *bufio.Reader) (head string) {
	for !strings.HasSuffix(head, "\r\n\r\n") {
		line, err := br.ReadString('\n')
		if err != nil {
			return ""
		}
		head += line
	}
	return head
}

// fieldNames returns the sorted names in a head, as they are spelled.
func fieldNames(head string) (names []string) {
	for _, line := range strings.Split(strings.TrimSpace(head), "\r\n")[1:] {
		name, _, _ := strings.Cut(line, ":")
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func TestHeaders_KeepTheirSpellingAndGainOnlyDocumentedOnes(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	heads := make(chan string, 1)
	r.serveRaw(1, func(c net.Conn) {
		br := bufio.NewReader(c)
		heads <- readHead(br)
		br.Discard(6)
		io.WriteString(c, "HTTP/1.1 200 OK\r\ncontent-length: 6\r\nETag: x\r\nset-cookie: a=1\r\nset-cookie: b=2\r\nPragma: no-cache\r\n\r\n<html>")
	})
	c := r.dial("POST / HTTP/1.1\r\nhost: hello.localhost\r\nSOAPAction: x\r\nx-api-KEY: 1\r\nPragma: no-cache\r\ncontent-length: 6\r\n\r\n<html>")
	response := readHead(bufio.NewReader(c))
	for head, want := range map[string]string{
		<-heads:  "Forwarded Pragma SOAPAction X-Forwarded-For X-Forwarded-Host X-Forwarded-Proto X-Request-Id content-length host x-api-KEY",
		response: "Date ETag Fairlead-Revision Fairlead-Table Pragma X-Request-Id content-length set-cookie set-cookie",
	} {
		if got := strings.Join(fieldNames(head), " "); got != want {
			t.Errorf("fields = %s\n    want %s", got, want)
		}
	}
}

func TestResponse_WithoutBodyLeavesTheConnectionUsable(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveRaw(1, func(c net.Conn) {
		br := bufio.NewReader(c)
		for q, err := readRequest(br); err == nil; q, err = readRequest(br) {
			fmt.Fprintf(c, "HTTP/1.1 %s X\r\nContent-Length: 2\r\n\r\n", q.URL.Path[1:])
			if q.Method == "GET" && q.URL.Path == "/200" {
				io.WriteString(c, "ok")
			}
		}
	})
	c := r.dial("")
	br := bufio.NewReader(c)
	for _, tc := range []struct{ method, status, length, body string }{
		{"HEAD", "200", "2", ""}, {"GET", "204", "", ""}, {"GET", "304", "", ""}, {"GET", "200", "2", "ok"},
	} {
		fmt.Fprintf(c, "%s /%s HTTP/1.1\r\nHost: hello.localhost\r\n\r\n", tc.method, tc.status)
		resp, err := http.ReadResponse(br, &http.Request{Method: tc.method})
		if err != nil {
			t.Fatal(tc, err)
		}
		body, err := io.ReadAll(resp.Body)
		if strconv.Itoa(resp.StatusCode) != tc.status || resp.Header.Get("Content-Length") != tc.length || string(body) != tc.body || err != nil {
			t.Errorf("%+v: got %d %v %q, %v", tc, resp.StatusCode, resp.Header, body, err)
		}
	}
}

func TestResponse_MayEndWithItsConnection(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveText("HTTP/1.1 200 OK\r\n\r\nall of it", false)
	for range 3 {
		if resp, body := r.do(r.request("POST", "hello.localhost", "/", nil)); resp.StatusCode != 200 || body != "all of it" {
			t.Errorf("response = %d %q", resp.StatusCode, body)
		}
	}
}

func TestResponse_ResetInTheBodyReachesTheClient(t *testing.T) {
	t.Parallel()
	for _, framing := range []string{"\r\n", "Content-Length: 100\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n4\r\n"} {
		for _, http2 := range []bool{false, true} {
			r := newFixture(t)
			if http2 {
				r.useHTTP2()
			}
			received := make(chan struct{})
			r.serveRaw(1, func(c net.Conn) {
				readHead(bufio.NewReader(c))
				io.WriteString(c, "HTTP/1.1 200 OK\r\n"+framing+"half")
				<-received
				c.(*net.TCPConn).SetLinger(0)
			})
			body := r.open("/").Body
			close(received)
			if b, err := io.ReadAll(body); err == nil {
				t.Errorf("%q, HTTP/2 %t: %q appears complete", framing, http2, b)
			}
		}
	}
}

func TestStreaming_EventsFromARawSocketArriveAtOnce(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	next := make(chan string)
	r.serveRaw(1, func(c net.Conn) {
		readHead(bufio.NewReader(c))
		io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
		for event := range next {
			io.WriteString(c, event)
		}
	})
	defer close(next)
	br := bufio.NewReader(r.open("/").Body)
	for _, silence := range []time.Duration{1500 * time.Millisecond, 0} { // the first outlasts the server's own read deadline
		time.Sleep(silence)
		next <- "data: 1\n"
		if line, err := br.ReadString('\n'); line != "data: 1\n" {
			t.Fatalf("read %q, %v", line, err)
		}
	}
}

func TestTrailers_DeclaredOneMayBeOmitted(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.useHTTP2()
	r.serveText("HTTP/1.1 200 OK\r\nTrailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", true)
	if _, body := r.get("hello.localhost", "/"); body != "ok" {
		t.Errorf("response = %q", body)
	}
}

func TestHTTP2_CookieFieldsAreJoined(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	cookies := make(chan []string, 1)
	r.serve("hello", 1, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) { cookies <- q.Header["Cookie"] }))
	r.dialHTTP2().send(1, "cookie", "a=1", "cookie", "b=2")
	if got := <-cookies; !slices.Equal(got, []string{"a=1; b=2"}) {
		t.Errorf("Cookie = %q", got)
	}
}

// rawHTTP2 is a client that ignores the server's limits.
type rawHTTP2 struct {
	t      testing.TB
	framer *http2.Framer
}

func (r *fixture) dialHTTP2() rawHTTP2 {
	c := r.dial(http2.ClientPreface)
	f := http2.NewFramer(c, c)
	f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	f.WriteSettings()
	return rawHTTP2{r.t, f}
}

// send sends a GET request with further names and values.
func (c rawHTTP2) send(stream uint32, fields ...string) {
	var block strings.Builder
	encoder := hpack.NewEncoder(&block)
	for pair := range slices.Chunk(append([]string{":method", "GET", ":scheme", "http", ":path", "/", ":authority", "hello.localhost"}, fields...), 2) {
		encoder.WriteField(hpack.HeaderField{Name: pair[0], Value: pair[1], Sensitive: true})
	}
	parts := slices.Collect(slices.Chunk([]byte(block.String()), 16<<10))
	c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: parts[0], EndStream: true, EndHeaders: len(parts) == 1})
	for i := 1; i < len(parts); i++ {
		c.framer.WriteContinuation(stream, i == len(parts)-1, parts[i])
	}
}

// receive returns the status and the body of the next response.
func (c rawHTTP2) receive() (text string) {
	for {
		frame, err := c.framer.ReadFrame()
		if err != nil {
			c.t.Fatal(err)
		}
		switch f := frame.(type) {
		case *http2.MetaHeadersFrame:
			text = f.PseudoValue("status") + " "
		case *http2.DataFrame:
			if text += string(f.Data()); f.StreamEnded() {
				return text
			}
		}
	}
}

func TestUpgrade_OfferOfH2CIsAnsweredNormally(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		fmt.Fprint(w, "ok", q.Header.Get("Upgrade"), q.Header.Get("Http2-Settings"))
	}))
	c := r.dial("")
	for range 2 {
		mustWrite(t, c, "GET / HTTP/1.1\r\nHost: hello.localhost\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n\r\n")
		if resp, body := readResponse(t, c); resp.StatusCode != 200 || body != "ok" {
			t.Errorf("response = %d %q", resp.StatusCode, body)
		}
	}
}

func TestHeaderLimit_FailsOneRequestAndIsNamed(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, respondWith("ok"))
	large := strings.Repeat("x", 80_000)
	resp, body := readResponse(t, r.dial("GET / HTTP/1.1\r\nHost: hello.localhost\r\nX-Large: "+large+"\r\n\r\n"))
	if resp.StatusCode != 431 || !strings.Contains(body, "64 KiB") {
		t.Errorf("HTTP/1.1: response = %d %q", resp.StatusCode, body)
	}
	c := r.dialHTTP2()
	for i, fields := range [][]string{{"x-large", large}, slices.Repeat([]string{"x-many", large[:8000]}, 50), slices.Repeat([]string{"x-many", "1"}, 600)} {
		c.send(uint32(4*i+1), fields...)
		if got := c.receive(); !strings.HasPrefix(got, "431 ") || !strings.Contains(got, "64 KiB or 500 fields") {
			t.Errorf("HTTP/2: response = %q", got)
		}
		c.send(uint32(4*i + 3))
		if got := c.receive(); got != "200 ok" {
			t.Errorf("the connection's next response = %q", got)
		}
	}
}

func TestHeaderLimit_OfAResponseIsNamed(t *testing.T) {
	t.Parallel()
	for _, protocol := range []string{"http", "http2"} {
		r := newFixture(t)
		r.serveAt(r.dualBackend(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			n, _ := strconv.Atoi(q.URL.Path[1:])
			w.Header().Set("X-Large", strings.Repeat("x", n))
		})), protocol, 1)
		resp, body := r.get("hello.localhost", "/280000")
		wantResponse(t, resp, body, 502, "bad-response", "256 KiB")
		if resp, _ := r.get("hello.localhost", "/200000"); len(resp.Header.Get("X-Large")) != 200_000 {
			t.Errorf("%s: a header within the limit gives %d", protocol, resp.StatusCode)
		}
	}
}

// scripted describes its request, in a response of the shape that the query asks for.
func scripted(w http.ResponseWriter, q *http.Request) {
	body, err := io.ReadAll(q.Body)
	number := func(name string) int {
		n, _ := strconv.Atoi(q.URL.Query().Get(name))
		return n
	}
	h := w.Header()
	h.Set("X-Request", fmt.Sprint(q.Method, q.RequestURI, q.Header["X-Sent"], q.Trailer, len(body), sumOf(int64(len(body))) == sum(body), err))
	h.Set("Content-Type", "application/octet-stream")
	switch number("shape") {
	case 0:
		h.Set("Content-Length", strconv.Itoa(number("size")))
	case 1:
		h.Set("Trailer", "X-Late")
		defer h.Set("X-Late", "1")
	case 2:
		w.WriteHeader(http.StatusEarlyHints)
	case 3:
		h.Set("Connection", "close")
	}
	w.WriteHeader(number("status"))
	io.Copy(w, &patternReader{n: int64(number("size"))})
}

func TestProxy_MatchesNetHTTPForRandomExchanges(t *testing.T) {
	t.Parallel()
	for _, client := range []string{"http", "http2"} {
		for _, protocol := range []string{"http", "http2"} {
			t.Run(client+" to "+protocol, func(t *testing.T) {
				t.Parallel()
				r := newFixture(t)
				if client == "http2" {
					r.useHTTP2()
				}
				r.serveAt(r.dualBackend(http.HandlerFunc(scripted)), protocol, 2)
				plain := httptest.NewServer(http.HandlerFunc(scripted))
				defer plain.Close()
				for seed := range uint64(150) {
					want := randomExchange(t, plain.Client(), plain.URL, seed)
					if got := randomExchange(t, r.client, r.url, seed); got != want {
						t.Fatalf("seed %d:\n got %s\nwant %s", seed, got, want)
					}
				}
				r.awaitPermits(0)
				r.awaitMetric(0, "fairlead_gateway_buffered_bytes")
			})
		}
	}
}

// randomExchange sends a request to a scripted handler, and describes the response.
func randomExchange(t *testing.T, client *http.Client, url string, seed uint64) string {
	random := rand.New(rand.NewPCG(seed, 0))
	choose := func(from ...int) int { return from[random.IntN(len(from))] }
	size := func() int { return choose(0, 1, 4<<10, 16<<10, 32<<10, 64<<10, 128<<10, 300_000) + random.IntN(2) }
	method := []string{"GET", "HEAD", "POST", "PUT", "DELETE"}[random.IntN(5)]
	url += fmt.Sprintf("/a%%2Fb?status=%d&shape=%d&size=%d", choose(200, 200, 200, 204, 304, 404), random.IntN(5), size())
	q, _ := http.NewRequest(method, url, nil)
	q.Host, q.Header["X-Sent"] = "hello.localhost", []string{"a", "", "b, c"}[:random.IntN(4)]
	if n := int64(size()); method[0] == 'P' && n > 0 {
		q.Body, q.ContentLength = io.NopCloser(&patternReader{n: n}), n
		switch random.IntN(4) {
		case 0:
			q.ContentLength = -1
		case 1:
			q.ContentLength, q.Trailer = -1, http.Header{"X-Sum": {"1"}}
		case 2:
			q.Header.Set("Expect", "100-continue")
		}
	}
	resp, err := client.Do(q)
	if err != nil {
		t.Fatalf("seed %d: %v", seed, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if !http1.HasBody(method, resp.StatusCode) { // only HTTP/2 could carry them
		resp.Trailer = nil
	}
	return fmt.Sprint(resp.StatusCode, resp.Header["X-Request"], len(body), sum(body), err, resp.Trailer["X-Late"])
}

func sum(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }
