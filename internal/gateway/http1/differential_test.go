package http1

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/net/http/httpguts"
)

// These tests compare this package with net/http. It may refuse more, but what it accepts must mean the same.

// message is what a parser made of its input.
type message struct {
	start, fields, body, trailer string
	close                        bool
	bodyFailed                   bool
	rest                         string // the input that follows a complete body
}

func describeFields(h http.Header) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(h)) {
		// net/http adds Cache-Control for Pragma, removes "Connection: close", and keeps a length that it ignores.
		if slices.Contains([]string{"Host", "Cache-Control", "Connection", "Content-Length"}, name) {
			continue
		}
		values := slices.Clone(h[name])
		for i, value := range values { // the parsers leave different spaces where they have joined lines
			values[i] = strings.Join(strings.Fields(value), " ")
		}
		fmt.Fprintf(&text, "%s=%q ", name, values)
	}
	return text.String()
}

func (m *message) readBody(body io.Reader, trailer *http.Header, from *bufio.Reader) {
	data, err := io.ReadAll(body)
	if m.bodyFailed = err != nil; m.bodyFailed {
		return
	}
	rest, _ := io.ReadAll(from)
	m.body, m.trailer, m.rest = string(data), describeFields(*trailer), string(rest)
}

func describeRequest(r *http.Request, from *bufio.Reader) message {
	m := message{start: fmt.Sprintf("%q %q %q %q %s %d", r.Method, r.RequestURI, r.URL, r.Host, r.Proto, r.ContentLength), close: r.Close}
	m.fields = describeFields(r.Header)
	m.readBody(r.Body, &r.Trailer, from)
	return m
}

func describeResponse(r *http.Response, from *bufio.Reader) message {
	if r.Body == http.NoBody {
		delete(r.Header, "Trailer")
		r.Trailer = nil
	}
	m := message{start: fmt.Sprint(r.StatusCode, r.Proto), close: r.Close, fields: describeFields(r.Header)}
	m.readBody(r.Body, &r.Trailer, from)
	return m
}

// agree fails the test unless ours is theirs, or is more cautious.
func agree(t *testing.T, input string, ours, theirs message) {
	t.Helper()
	if ours.close {
		theirs.close = true
	}
	if ours.bodyFailed {
		theirs.bodyFailed, theirs.body, theirs.trailer, theirs.rest = true, "", "", ""
	}
	if ours != theirs {
		t.Fatalf("input %q\n     got %+v\nnet/http %+v", input, ours, theirs)
	}
}

func readRequest(source io.Reader) (*Request, *bufio.Reader, error) {
	r, from := &Request{Header: http.Header{}}, bufio.NewReader(source)
	return r, from, r.Read(from, 64<<10)
}

// compareRequest reports whether the input was accepted.
func compareRequest(t *testing.T, input string) bool {
	t.Helper()
	r, from, err := readRequest(strings.NewReader(input))
	split, splitFrom, splitErr := readRequest(iotest.OneByteReader(strings.NewReader(input)))
	if (err == nil) != (splitErr == nil) {
		t.Fatalf("input %q: error %v, but %v if it arrives in pieces", input, err, splitErr)
	}
	if err != nil {
		return false
	}
	theirFrom := bufio.NewReader(strings.NewReader(input))
	theirs, err := http.ReadRequest(theirFrom)
	if err != nil {
		t.Fatalf("input %q is accepted, but net/http says: %v", input, err)
	}
	for name, values := range theirs.Header { // as its server does
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(strings.Join(values, "")) {
			t.Fatalf("input %q is accepted with the field %q", input, name)
		}
	}
	ours := describeRequest(&r.Request, from)
	agree(t, input, ours, describeRequest(theirs, theirFrom))
	agree(t, input, describeRequest(&split.Request, splitFrom), ours)
	checkForwarding(t, input, r, ours)
	return !ours.bodyFailed
}

// checkForwarding writes a request again, and checks that net/http reads exactly one, with the same body.
func checkForwarding(t *testing.T, input string, r *Request, m message) {
	t.Helper()
	out, err := AppendRequest(nil, &r.Request, r.Spelling)
	if err != nil || m.bodyFailed || r.Method == http.MethodConnect || r.URL.IsAbs() {
		return
	}
	switch {
	case r.ContentLength >= 0:
		out = append(out, m.body...)
	case m.body == "":
		out = AppendLastChunk(out, r.Trailer)
	default:
		out = AppendLastChunk(append(AppendChunkSize(out, len(m.body)), m.body+"\r\n"...), r.Trailer)
	}
	from := bufio.NewReader(strings.NewReader(string(out)))
	forwarded, err := http.ReadRequest(from)
	if err != nil {
		t.Fatalf("input %q is forwarded as %q: %v", input, out, err)
	}
	if got := describeRequest(forwarded, from); got.bodyFailed || got.body != m.body || got.rest != "" {
		t.Fatalf("input %q is forwarded as %q, which means %+v", input, out, got)
	}
}

func compareResponse(t *testing.T, input, method string) bool {
	t.Helper()
	r, from := new(Response), bufio.NewReader(strings.NewReader(input))
	if r.Read(from, method, 64<<10) != nil {
		return false
	}
	theirFrom := bufio.NewReader(strings.NewReader(input))
	theirs, err := http.ReadResponse(theirFrom, &http.Request{Method: method})
	if err != nil {
		t.Fatalf("input %q is accepted, but net/http says: %v", input, err)
	}
	ours, reference := describeResponse(&r.Response, from), describeResponse(theirs, theirFrom)
	if strings.Contains(input, " :") { // net/http keeps such a space in the name
		reference.fields, reference.trailer, reference.close = ours.fields, ours.trailer, ours.close
	}
	agree(t, input, ours, reference)
	return !ours.bodyFailed
}

var (
	requestLines = []string{
		"GET / HTTP/1.1", "POST /a%2Fb?c=d HTTP/1.1", "HEAD //x HTTP/1.1", "PUT http://other.test/p HTTP/1.1", "OPTIONS * HTTP/1.1",
		"POST / HTTP/1.0", "CONNECT a.test:443 HTTP/1.1", "get /é HTTP/1.1",
	}
	statusLines    = []string{"HTTP/1.1 200 OK", "HTTP/1.0 200 OK", "HTTP/1.1 204", "HTTP/1.1 304 Not Modified", "HTTP/1.1 103 ", "HTTP/1.1 599 x y"}
	ordinaryFields = []string{
		"Accept: */*", "x-lower: 1", "X-Twice: 1\r\nx-twice: 2", "Cookie: a=1\r\nCookie: b=2", "X-Empty:", "X-Padded: \t a  b \t",
		"Content-Type: a/b\r\ncontent-type: c/d", "Content-Encoding: gzip\r\nContent-Encoding: br", "Set-Cookie: a=1\r\nSet-Cookie: a=2",
		"Connection: close", "Connection: keep-alive, Upgrade", "X-Folded: a\r\n b", "X-High: \xff", "X-Long: " + strings.Repeat("x", 5000),
	}
	// ordinaryBodies pairs the fields that frame a body with that body.
	ordinaryBodies = [][2]string{
		{"Content-Length: 0", ""},
		{"content-length: 5", "hello"},
		{"Content-Length: 005", "hello"},
		{"Transfer-Encoding: chunked", "2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\n\r\n"},
		{"transfer-encoding: CHUNKED\r\nTrailer: X-Sum", "5\r\nhello\r\n0\r\nX-Sum: 1\r\nx-more: 2\r\n\r\n"},
	}
	damage = []string{
		"\r", "\n", "\r\n", "\r\n\r\n", " ", "\t", ":", "\x00", "\x0b", "\x7f", "\xa0", "#", "%", "+", "-", "0", "0x", ",", ";", "\u212a",
		"\r\nContent-Length: 3", "\r\nContent-Length: 5", "\r\nContent-Length : 3", "\r\nContent-Length:\r\n 3", "\nContent-Length: 3",
		"\r\nTransfer-Encoding: chunked", "\r\nTransfer-Encoding: identity", "\r\nTransfer-Encoding: gzip, chunked", "\r\nTransfer-Encoding:",
		"\r\n Transfer-Encoding: chunked", "\r\nTransfer_Encoding: chunked", "\r\nHost: other.test", "\r\nTrailer: Content-Length",
	}
)

func choose[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }

// generate returns a valid message that begins with start, followed by the beginning of another.
func generate(random *rand.Rand, start string) string {
	body := choose(random, ordinaryBodies)
	if strings.Contains(start, "HTTP/1.0") {
		body = choose(random, ordinaryBodies[:3])
	}
	fields := []string{choose(random, []string{"Host: a.test", "host: a.test:80"}), body[0]}
	for range random.IntN(4) {
		fields = append(fields, choose(random, ordinaryFields))
	}
	random.Shuffle(len(fields), func(i, j int) { fields[i], fields[j] = fields[j], fields[i] })
	return start + "\r\n" + strings.Join(fields, "\r\n") + "\r\n\r\n" + body[1] + "NEXT /"
}

// corrupt inserts or removes a little, often at the end of a line.
func corrupt(random *rand.Rand, text string) string {
	for range 1 + random.IntN(2) {
		at := random.IntN(len(text))
		if end := strings.Index(text[at:], "\r\n"); end >= 0 && random.IntN(2) == 0 {
			at += end
		}
		if random.IntN(4) == 0 {
			text = text[:at] + text[at+1:]
		} else {
			text = text[:at] + choose(random, damage) + text[at:]
		}
	}
	return text
}

func TestDifferential_Requests(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		valid := generate(random, choose(random, requestLines))
		if !compareRequest(t, valid) {
			t.Fatalf("%q is refused", valid)
		}
		for range 10 {
			compareRequest(t, corrupt(random, valid))
		}
	}
}

func TestDifferential_Responses(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(3, 4))
	for range 2000 {
		valid, method := generate(random, choose(random, statusLines)), choose(random, []string{"GET", "GET", "HEAD"})
		if !compareResponse(t, valid, method) {
			t.Fatalf("%q is refused", valid)
		}
		for range 10 {
			compareResponse(t, corrupt(random, valid), method)
		}
	}
}

func FuzzRequest(f *testing.F) {
	random := rand.New(rand.NewPCG(5, 6))
	for _, line := range requestLines {
		f.Add(generate(random, line))
	}
	f.Fuzz(func(t *testing.T, input string) { compareRequest(t, input) })
}

func FuzzResponse(f *testing.F) {
	random := rand.New(rand.NewPCG(7, 8))
	for _, line := range statusLines {
		f.Add(generate(random, line))
	}
	f.Fuzz(func(t *testing.T, input string) { compareResponse(t, input, "GET") })
}

func TestRead_AcceptsBareLineFeeds(t *testing.T) {
	t.Parallel()
	if !compareRequest(t, "GET / HTTP/1.1\nHost: a\n\n") || !compareResponse(t, "HTTP/1.1 200 OK\nContent-Length: 2\n\nok", "GET") {
		t.Error("a message is refused")
	}
}

func TestAppendRequest_ValueCannotAddAField(t *testing.T) {
	t.Parallel()
	r, _ := http.NewRequest("GET", "http://a.test/", nil)
	r.Header = http.Header{"X-A": {"1\r\nX-B: 2"}, "X-C: 3\r\nX-D": {"4"}}
	const want = "GET / HTTP/1.1\r\nHost: a.test\r\nX-A: 1  X-B: 2\r\n\r\n"
	if got, err := AppendRequest(nil, r, nil); string(got) != want || err != nil {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
