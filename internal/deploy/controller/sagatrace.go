package controller

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"slices"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// This file records each saga as one OpenTelemetry trace. The IDs of the trace and its root
// span are derived from the saga's ID, so a leader that resumes a saga continues the same trace.

// Tracer runs sagas and records their spans. A nil Tracer only runs them. It is safe for concurrent use.
type Tracer struct{ tracer trace.Tracer }

// NewTracer returns a Tracer that uses the result of newTracer, or nil if that is nil.
func NewTracer(newTracer func(...sdktrace.TracerProviderOption) trace.Tracer) *Tracer {
	// Sagas are rare, so the sampling ratio for requests does not apply.
	t := newTracer(sdktrace.WithSampler(sdktrace.AlwaysSample()), sdktrace.WithIDGenerator(spanIDGenerator{}))
	if t == nil {
		return nil
	}
	return &Tracer{t}
}

// Drive calls [saga.Engine.Drive], and records a span whenever a step is run or undone. If the saga
// finishes, Drive also records the root span, which covers all attempts under all leaders.
func (t *Tracer) Drive(ctx context.Context, e *saga.Engine, d saga.Definition, rec saga.Record, version uint64) (saga.Record, error) {
	if t == nil {
		return e.Drive(ctx, d, rec, version)
	}
	ctx = context.WithValue(ctx, rootKey{}, rootOf(rec.ID))
	d.Steps = slices.Clone(d.Steps)
	for i, s := range d.Steps {
		d.Steps[i].Do = t.traceStep(s.Name, s.Do)
		if s.Undo != nil {
			d.Steps[i].Undo = t.traceStep("undo "+s.Name, s.Undo)
		}
	}
	end, err := e.Drive(ctx, d, rec, version)
	if err == nil && rec.Open() && !end.Open() {
		t.recordRoot(ctx, end)
	}
	return end, err
}

type stepFunc = func(context.Context, *saga.Run) error

func (t *Tracer) traceStep(name string, step stepFunc) stepFunc {
	return func(ctx context.Context, r *saga.Run) error {
		_, span := t.tracer.Start(trace.ContextWithRemoteSpanContext(ctx, rootIn(ctx)), name, attributesOf(r.Record))
		defer span.End()
		err := step(ctx, r)
		if err != nil && !errors.Is(err, saga.ErrSuspended) {
			setError(span, reasonOf(ctx, err))
		}
		return err
	}
}

func (t *Tracer) recordRoot(ctx context.Context, r saga.Record) {
	_, span := t.tracer.Start(ctx, r.Kind+" "+r.Owner, trace.WithNewRoot(), trace.WithTimestamp(r.Started), attributesOf(r),
		trace.WithAttributes(attribute.String("fairlead.operation.state", string(r.State))))
	if r.State == saga.Failed && r.Code != "" {
		setError(span, string(r.Code))
	} else if r.State == saga.Failed {
		setError(span, "Aborted")
	}
	span.End(trace.WithTimestamp(r.Ended))
}

func attributesOf(r saga.Record) trace.SpanStartOption {
	attrs := []attribute.KeyValue{
		attribute.String("fairlead.service", r.Owner),
		attribute.Int("fairlead.generation", int(r.Generation)),
		attribute.String("fairlead.operation.id", r.ID),
		attribute.Int("fairlead.operation.attempt", int(r.Attempt)),
	}
	if r.Subject != "" {
		attrs = append(attrs, attribute.String("fairlead.revision", r.Subject))
	}
	return trace.WithAttributes(attrs...)
}

// reasonOf returns a step error's reason code. Messages are not exported, because they can quote a
// program's arguments and output.
func reasonOf(ctx context.Context, err error) string {
	var failure *saga.Failure
	switch {
	case ctx.Err() != nil:
		return "Interrupted"
	case errors.Is(err, saga.ErrAborted):
		return "Aborted"
	case errors.Is(err, saga.ErrSuperseded):
		return "Superseded"
	case errors.As(err, &failure):
		return string(failure.Code)
	}
	return string(saga.CodePlatformError)
}

func setError(span trace.Span, reason string) {
	span.SetAttributes(attribute.String("error.type", reason))
	span.SetStatus(codes.Error, reason)
}

func rootOf(sagaID string) trace.SpanContext {
	sum := sha256.Sum256([]byte(sagaID))
	return trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID(sum[:16]), SpanID: trace.SpanID(sum[16:24]), TraceFlags: trace.FlagsSampled,
	})
}

type rootKey struct{}

func rootIn(ctx context.Context) trace.SpanContext { return ctx.Value(rootKey{}).(trace.SpanContext) }

// spanIDGenerator gives a root span the IDs that its children have already referred to.
type spanIDGenerator struct{}

func (spanIDGenerator) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	root := rootIn(ctx)
	return root.TraceID(), root.SpanID()
}

func (spanIDGenerator) NewSpanID(context.Context, trace.TraceID) (id trace.SpanID) {
	rand.Read(id[:]) // never fails
	return id
}
