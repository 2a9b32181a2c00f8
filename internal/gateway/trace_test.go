package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/fairlead-platform/fairlead/internal/gateway"
)

const (
	clientTrace  = "abababababababababababababababab"
	clientParent = "00-" + clientTrace + "-0000000000000001-"
)

func traceTo(spans *tracetest.SpanRecorder) func(*gateway.Config) {
	return func(c *gateway.Config) {
		c.Tracer = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans), sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.AlwaysSample()))).Tracer("")
	}
}

func echoTraceContext(w http.ResponseWriter, q *http.Request) {
	io.WriteString(w, strings.Join(slices.Concat(q.Header["Traceparent"], q.Header["Tracestate"]), " "))
}

// awaitTrace waits until the last span to end is a server span, and describes all spans.
func awaitTrace(t *testing.T, spans *tracetest.SpanRecorder) (ended []sdktrace.ReadOnlySpan, description string) {
	t.Helper()
	until(t, "the server span ends", func() bool {
		ended = spans.Ended()
		return len(ended) > 0 && ended[len(ended)-1].SpanKind() == trace.SpanKindServer
	})
	var parts []string
	for _, s := range ended {
		parts = append(parts, strings.TrimSpace(fmt.Sprint(s.SpanKind(), " ", s.Name(), " ", s.Status().Description)))
	}
	return ended, strings.Join(parts, ", ")
}

func traceParentOf(s sdktrace.ReadOnlySpan) string {
	return fmt.Sprintf("00-%s-%s-01", s.SpanContext().TraceID(), s.SpanContext().SpanID())
}

func TestTrace_HasSpanForEachWaitAndAttempt(t *testing.T) {
	t.Parallel()
	spans := tracetest.NewSpanRecorder()
	r := newFixture(t, traceTo(spans))
	var first atomic.Pointer[string]
	r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if first.CompareAndSwap(nil, new(q.Header.Get("Traceparent"))) {
			panic(http.ErrAbortHandler)
		}
		echoTraceContext(w, q)
	}))
	q := r.request("GET", "hello.localhost", "/a%FF?token=swordfish", nil)
	q.Header = http.Header{
		"Traceparent": {clientParent + "01"}, "Tracestate": {"a=1", "b=2"},
		"Authorization": {"Bearer swordfish"}, "X-Request-Id": {"\xff" + strings.Repeat("é", 1000)},
	}
	_, received := r.do(q)
	ended, got := awaitTrace(t, spans)
	if want := "internal queue wait, client GET incomplete, internal queue wait, client GET, server GET hello"; got != want {
		t.Fatalf("spans = %s, want %s", got, want)
	}
	if *first.Load() != traceParentOf(ended[1]) || received != traceParentOf(ended[3])+" a=1 b=2" {
		t.Errorf("the instance received %q and %q, which are not the attempts' spans", *first.Load(), received)
	}
	server := ended[4]
	if p := server.Parent(); p.TraceID().String() != clientTrace || p.SpanID() != (trace.SpanID{7: 1}) {
		t.Errorf("parent of the server span = %v", p)
	}
	for _, s := range ended {
		if s != server && !s.Parent().Equal(server.SpanContext()) {
			t.Errorf("span %s is not a child of the server span", s.Name())
		}
		for _, a := range s.Attributes() {
			if v := a.Value.AsString(); strings.Contains(v, "swordfish") || !utf8.ValidString(v) || len(v) > 256 {
				t.Errorf("attribute %s = %q", a.Key, v)
			}
		}
	}
}

func TestTrace_RecordsFailures(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ method, host, want string }{
		{"GET", "hello.localhost", "internal queue wait, client GET 500, server GET hello 500"},
		{"BREW", "other.localhost", "server _OTHER"},
	} {
		spans := tracetest.NewSpanRecorder()
		r := newFixture(t, traceTo(spans))
		r.serve("hello", 1, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) }))
		r.do(r.request(tc.method, tc.host, "/", nil))
		if _, got := awaitTrace(t, spans); got != tc.want {
			t.Errorf("spans = %s, want %s", got, tc.want)
		}
	}
}

func TestTrace_ReplacesInvalidParent(t *testing.T) {
	t.Parallel()
	var log logBuffer
	spans := tracetest.NewSpanRecorder()
	r := newFixture(t, traceTo(spans), logAccessTo(&log))
	r.serve("hello", 1, http.HandlerFunc(echoTraceContext))
	q := r.request("GET", "hello.localhost", "/", nil)
	q.Header = http.Header{"Traceparent": {clientParent + "01", clientParent + "01"}, "Tracestate": {"a=1"}}
	_, received := r.do(q)
	ended, _ := awaitTrace(t, spans)
	id := ended[2].SpanContext().TraceID().String()
	if received != traceParentOf(ended[1]) || id == clientTrace || log.entry(t)["trace_id"] != id {
		t.Errorf("trace %s: the instance received %q, and the log has %s", id, received, log.String())
	}
}

func TestTrace_ClientCannotExceedLimit(t *testing.T) {
	t.Parallel()
	spans := tracetest.NewSpanRecorder()
	r := newFixture(t, traceTo(spans), func(c *gateway.Config) { c.TraceLimit = 1 })
	r.serve("hello", 1, http.HandlerFunc(echoTraceContext))
	isSampled := func(flags string) bool {
		q := r.request("GET", "hello.localhost", "/", nil)
		q.Header.Set("Traceparent", clientParent+flags)
		_, received := r.do(q)
		if !strings.Contains(received, clientTrace) {
			t.Fatalf("the instance received %q", received)
		}
		return strings.HasSuffix(received, "-01")
	}
	if isSampled("00") {
		t.Error("an unsampled request was sampled")
	}
	const requests = 20
	sampled, start := 0, time.Now()
	for range requests {
		if isSampled("01") {
			sampled++
		}
	}
	if limit := 1 + int(time.Since(start).Seconds()); sampled == 0 || sampled > limit {
		t.Errorf("%d requests were sampled, want 1 to %d", sampled, limit)
	}
	r.awaitMetric(float64(requests-sampled), "fairlead_gateway_traces_limited_total")
	r.stop()
	if n := len(spans.Ended()); n != 3*sampled {
		t.Errorf("%d spans ended, want %d", n, 3*sampled)
	}
}

func TestTrace_CrossesRegions(t *testing.T) {
	t.Parallel()
	spans := tracetest.NewSpanRecorder()
	eu, us := twoRegions(t, traceTo(spans))
	us.serve("hello", 1, http.HandlerFunc(echoTraceContext))
	eu.routeWithoutInstances()
	eu.failOver("us", 100)
	eu.awaitServedBy("us")
	q := eu.request("GET", "hello.localhost", "/", nil)
	q.Header.Set("Traceparent", clientParent+"01")
	_, received := eu.do(q)
	until(t, "the spans of both gateways link the instance to the client", func() bool {
		var kinds []string
		parent := received
		for range 4 {
			for _, s := range spans.Ended() {
				if traceParentOf(s) == parent {
					kinds, parent = append(kinds, s.SpanKind().String()), fmt.Sprintf("00-%s-%s-01", clientTrace, s.Parent().SpanID())
				}
			}
		}
		return parent == clientParent+"01" && slices.Equal(kinds, []string{"client", "server", "client", "server"})
	})
}
