package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
)

// exporter counts and logs the results of another exporter. The SDK never calls it concurrently.
type exporter struct {
	sdktrace.SpanExporter
	log                        *slog.Logger
	throttle                   logthrottle.Throttle
	recorded, exported, failed prometheus.Counter

	aborted context.Context // done once shutdown has stopped waiting
	abort   context.CancelFunc
}

func newExporter(next sdktrace.SpanExporter, log *slog.Logger, metrics prometheus.Registerer) *exporter {
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: "fairlead_tracing_" + name, Help: help})
		metrics.MustRegister(c)
		return c
	}
	e := &exporter{
		SpanExporter: next, log: log,
		recorded: counter("recorded_spans_total", "Finished spans. Those that are neither exported nor failed are queued, or were dropped from a full queue."),
		exported: counter("exported_spans_total", "Spans that the collector accepted."),
		failed:   counter("failed_spans_total", "Spans that were discarded because their export failed."),
	}
	e.aborted, e.abort = context.WithCancel(context.Background())
	return e
}

// ExportSpans never returns an error, because the SDK would print each one to standard error.
func (e *exporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.aborted, cancel)()
	if err := e.SpanExporter.ExportSpans(ctx, spans); err != nil {
		if e.throttle.RecordFailure(time.Now()) {
			// The error can quote a large response.
			e.log.Warn("cannot export traces; discarding spans until the collector accepts them", "error", fmt.Sprintf("%.300s", err))
		}
		e.failed.Add(float64(len(spans)))
		return nil
	}
	if downtime := e.throttle.RecordSuccess(time.Now()); downtime > 0 {
		e.log.Info("traces are exported again", "after", downtime.Round(time.Second))
	}
	e.exported.Add(float64(len(spans)))
	return nil
}

// countingProcessor counts spans before the SDK's queue, which drops them silently when it is full.
type countingProcessor struct {
	sdktrace.SpanProcessor
	recorded prometheus.Counter
}

func (p countingProcessor) OnEnd(s sdktrace.ReadOnlySpan) {
	p.recorded.Inc()
	p.SpanProcessor.OnEnd(s)
}
