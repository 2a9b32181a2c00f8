package daemon

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/testutil/otlptest"
)

// open calls Open with only the given OTEL_* variables, which are separated by spaces.
func open(t *testing.T, endpoint, env string) (*tracePipeline, error) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "OTEL_") {
			t.Setenv(name, "")
		}
	}
	for v := range strings.FieldsSeq(env) {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv("OTEL_"+name, value)
	}
	log := slog.New(slog.DiscardHandler)
	p := &process{log: log, ops: telemetry.NewOps(log)}
	err := p.openTraces("default", options.Tracing{OTLPEndpoint: endpoint})
	return p.traces, err
}

func TestOpen_ExportsAsConfigured(t *testing.T) {
	for name, tc := range map[string]struct{ endpoint, env, service string }{
		"flag":                {"URL", "", "default"},
		"flag with path":      {"URL/v1/traces", "", "default"},
		"flag over variable":  {"URL/", "EXPORTER_OTLP_TRACES_ENDPOINT=http://127.0.0.1:1", "default"},
		"variables":           {"", "EXPORTER_OTLP_ENDPOINT=URL SERVICE_NAME=edge", "edge"},
		"gRPC":                {"URL", "EXPORTER_OTLP_PROTOCOL=grpc", "default"},
		"gRPC from variables": {"", "EXPORTER_OTLP_TRACES_ENDPOINT=URL EXPORTER_OTLP_TRACES_PROTOCOL=grpc", "default"},
	} {
		t.Run(name, func(t *testing.T) {
			c := otlptest.Start(t)
			p, err := open(t, strings.ReplaceAll(tc.endpoint, "URL", c.URL), strings.ReplaceAll(tc.env, "URL", c.URL))
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			_, span := p.Tracer().Start(t.Context(), "work")
			span.End()
			if err := p.processor.ForceFlush(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := c.Named("work"); len(got) != 1 || got[0].Service != tc.service || value(p.exporter.exported) != 1 {
				t.Errorf("received %v, want one span of service %s", got, tc.service)
			}
		})
	}
}

func TestOpen_IsOffOrRejectsInput(t *testing.T) {
	for name, tc := range map[string]struct {
		endpoint, env string
		want          errcode.Code
	}{
		"default":      {},
		"disabled":     {"http://c", "SDK_DISABLED=TRUE", ""},
		"no exporter":  {"http://c", "TRACES_EXPORTER=none", ""},
		"no scheme":    {"c:4318", "", errcode.Invalid},
		"password":     {"", "EXPORTER_OTLP_ENDPOINT=https://u:swordfish@c", errcode.Invalid},
		"query":        {"https://c?key=swordfish", "", errcode.Invalid},
		"JSON":         {"http://c", "EXPORTER_OTLP_PROTOCOL=http/json", errcode.Invalid},
		"bad resource": {"http://c", "RESOURCE_ATTRIBUTES=team", errcode.Invalid},
	} {
		t.Run(name, func(t *testing.T) {
			p, err := open(t, tc.endpoint, tc.env)
			if p.Tracer() != nil || errcode.CodeOf(err) != tc.want || err != nil && strings.Contains(err.Error(), "swordfish") {
				t.Errorf("Open() = %v, %v; want nil and code %q", p, err, tc.want)
			}
		})
	}
}

type exportFunc func(context.Context) error

func (f exportFunc) ExportSpans(ctx context.Context, _ []sdktrace.ReadOnlySpan) error { return f(ctx) }
func (exportFunc) Shutdown(context.Context) error                                     { return nil }

func value(c prometheus.Counter) float64 {
	var m dto.Metric
	_ = c.Write(&m)
	return m.GetCounter().GetValue()
}

func TestPipeline_HungCollectorDelaysOnlyShutdown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hang := exportFunc(func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
		p, start := newPipeline(hang, nil, slog.New(slog.DiscardHandler), prometheus.NewRegistry()), time.Now()
		const spans = 2 * sdktrace.DefaultMaxQueueSize
		tracer := p.Tracer(sdktrace.WithSampler(sdktrace.AlwaysSample()))
		for range spans {
			_, span := tracer.Start(t.Context(), "work")
			span.End()
		}
		if d := time.Since(start); d != 0 {
			t.Errorf("recording spans took %v", d)
		}
		p.Close()
		synctest.Wait()
		if d := time.Since(start); d != flushTimeout {
			t.Errorf("Close took %v, want %v", d, flushTimeout)
		}
		if recorded, failed := value(p.exporter.recorded), value(p.exporter.failed); recorded != spans || failed == 0 || failed >= spans {
			t.Errorf("%v spans were recorded and %v failed; want %d, of which some were dropped", recorded, failed, spans)
		}
	})
}

func TestExporter_ThrottlesItsLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		refusal := errors.New(strings.Repeat("x", 100_000))
		refuse := exportFunc(func(context.Context) error { return refusal })
		e := newExporter(refuse, slog.New(slog.NewTextHandler(&log, nil)), prometheus.NewRegistry())
		for range 600 {
			if err := e.ExportSpans(t.Context(), make([]sdktrace.ReadOnlySpan, 2)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if lines := strings.Count(log.String(), "\n"); lines == 0 || lines > 10 || log.Len() > 10_000 || value(e.failed) != 1200 {
			t.Errorf("logged %d lines of %d bytes, and counted %v spans", lines, log.Len(), value(e.failed))
		}
	})
}
