package controller

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

type tracedJournal struct {
	record  saga.Record
	version uint64
}

func (j *tracedJournal) Save(_ context.Context, r saga.Record, _ uint64, _ []any) (uint64, error) {
	j.record, j.version = r, j.version+1
	return j.version, nil
}

func (j *tracedJournal) Load(context.Context, string) (saga.Record, uint64, error) {
	return j.record, j.version, nil
}

func succeed(context.Context, *saga.Run) error { return nil }

func definition(ready stepFunc) saga.Definition {
	return saga.Definition{
		Kind: "deploy", Version: 1, IsPermanentFailure: func(c saga.Code) bool { return c == "Exited" },
		Steps: []saga.StepDefinition{{Name: "start", Do: succeed, Undo: succeed}, {Name: "ready", Do: ready}},
	}
}

var id = saga.Identity{Owner: "web", Kind: "deploy", Subject: "web-00001", UID: "1"}

func TestDrive_RecordsOneTraceAcrossLeaders(t *testing.T) {
	failure := func(code saga.Code) error { return &saga.Failure{Code: code, Reason: "swordfish"} }
	for name, tc := range map[string]struct {
		results []error // of step ready under each leader; Canceled ends its term
		want    []string
	}{
		"resumed": {[]error{context.Canceled, nil}, []string{"start", "ready Interrupted", "ready", "deploy web"}},
		"retried": {[]error{failure("NotReady"), nil}, []string{"start", "ready NotReady", "undo start", "ready", "deploy web"}},
		"failed":  {[]error{failure("Exited"), nil}, []string{"start", "ready Exited", "undo start", "deploy web Exited"}},
		"aborted": {[]error{saga.ErrAborted}, []string{"start", "ready Aborted", "undo start", "deploy web Aborted"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("OTEL_TRACES_SAMPLER", "always_off")
			spans, j := tracetest.NewSpanRecorder(), &tracedJournal{record: definition(nil).NewRecord(id, 1)}
			for _, result := range tc.results {
				tracer := NewTracer(func(opts ...sdktrace.TracerProviderOption) trace.Tracer {
					return sdktrace.NewTracerProvider(append(opts, sdktrace.WithSpanProcessor(spans))...).Tracer("")
				})
				ctx, cancel := context.WithCancel(t.Context())
				_, _ = tracer.Drive(ctx, &saga.Engine{Journal: j, Now: time.Now}, definition(func(context.Context, *saga.Run) error {
					if result == context.Canceled {
						cancel()
					}
					return result
				}), j.record, j.version)
				cancel()
			}
			ended := spans.Ended()
			root := ended[len(ended)-1]
			var got []string
			for _, s := range ended {
				got = append(got, strings.TrimSpace(s.Name()+" "+s.Status().Description))
				if s != root && !s.Parent().WithRemote(false).Equal(root.SpanContext()) {
					t.Errorf("span %s is not a child of the root", s.Name())
				}
				if s.StartTime().Before(root.StartTime()) || s.EndTime().After(root.EndTime()) {
					t.Errorf("span %s is outside the root's period", s.Name())
				}
				if text := fmt.Sprint(tracetest.SpanStubFromReadOnlySpan(s)); strings.Contains(text, "swordfish") {
					t.Errorf("span has the error's message: %s", text)
				}
			}
			if !slices.Equal(got, tc.want) || root.Parent().IsValid() {
				t.Errorf("spans = %q, want %q; parent of the last = %v", got, tc.want, root.Parent())
			}
		})
	}
}

func TestDrive_AllocatesNothingWhenTracingIsOff(t *testing.T) {
	off := NewTracer(func(...sdktrace.TracerProviderOption) trace.Tracer { return nil })
	d, e, ctx := definition(succeed), &saga.Engine{Journal: &tracedJournal{}, Now: time.Now}, t.Context()
	rec := d.NewRecord(id, 1)
	want := testing.AllocsPerRun(100, func() { _, _ = e.Drive(ctx, d, rec, 0) })
	if got := testing.AllocsPerRun(100, func() { _, _ = off.Drive(ctx, e, d, rec, 0) }); got != want {
		t.Errorf("%v allocations, want the engine's %v", got, want)
	}
}
