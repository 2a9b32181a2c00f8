package daemon

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// This file exports OpenTelemetry spans to a collector over OTLP. The SDK reads the standard
// OTEL_* variables. This package decides whether tracing is on, and limits the effects of a failing
// collector.

// flushTimeout limits how long shutdown waits for the collector.
const flushTimeout = 2 * time.Second

// tracePipeline batches the spans of a process and exports them in the background. A nil Pipeline means
// that tracing is off.
type tracePipeline struct {
	resource  *resource.Resource
	processor sdktrace.SpanProcessor
	exporter  *exporter
}

// openTraces starts to export traces under the given default service name, if t or the environment names
// a collector. It does not contact the collector. The caller must close p.traces.
func (p *process) openTraces(service string, t options.Tracing) error {
	endpoint := cmp.Or(t.OTLPEndpoint, os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"), os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT"))
	if endpoint == "" || strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") || os.Getenv("OTEL_TRACES_EXPORTER") == "none" {
		return nil
	}
	// The SDK ignores an invalid URL and uses localhost. The URL is not quoted, as it may hold a password.
	u, err := url.Parse(endpoint)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || u.RawQuery != "" {
		return errcode.New(errcode.Invalid, "use a URL such as http://collector:4318, and put credentials in OTEL_EXPORTER_OTLP_HEADERS",
			"invalid --otlp-endpoint or OTEL_EXPORTER_OTLP_ENDPOINT: expected an http or https URL without a user or query")
	}
	res, err := resource.New(context.Background(),
		resource.WithAttributes(attribute.String("service.name", service), attribute.String("service.version", p.Version)),
		resource.WithHost(), resource.WithTelemetrySDK(), resource.WithFromEnv())
	if err != nil {
		return errcode.New(errcode.Invalid, "use KEY=VALUE,KEY=VALUE", "cannot use OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	otlp, err := newOTLPExporter(t.OTLPEndpoint)
	if err != nil {
		return err
	}
	p.traces = newPipeline(otlp, res, p.log.With("component", "tracing", "collector", u.Host), p.ops.Registry())
	return nil
}

func newPipeline(otlp sdktrace.SpanExporter, res *resource.Resource, log *slog.Logger, metrics prometheus.Registerer) *tracePipeline {
	e := newExporter(otlp, log, metrics)
	return &tracePipeline{resource: res, exporter: e, processor: countingProcessor{sdktrace.NewBatchSpanProcessor(e), e.recorded}}
}

// newOTLPExporter returns an exporter to baseURL or, if that is empty, to the endpoint in the environment.
func newOTLPExporter(baseURL string) (e sdktrace.SpanExporter, err error) {
	switch protocol := cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), os.Getenv("OTEL_EXPORTER_OTLP_PROTOCOL")); protocol {
	case "", "http/protobuf":
		var opts []otlptracehttp.Option
		if baseURL != "" {
			const path = "/v1/traces"
			opts = append(opts, otlptracehttp.WithEndpointURL(strings.TrimSuffix(strings.TrimSuffix(baseURL, "/"), path)+path))
		}
		e, err = otlptracehttp.New(context.Background(), opts...)
	case "grpc":
		var opts []otlptracegrpc.Option
		if baseURL != "" {
			opts = append(opts, otlptracegrpc.WithEndpointURL(baseURL))
		}
		e, err = otlptracegrpc.New(context.Background(), opts...)
	default:
		err = fmt.Errorf("unsupported protocol %q; use http/protobuf or grpc", protocol)
	}
	if err != nil {
		return nil, errcode.New(errcode.Invalid, "check the OTEL_EXPORTER_OTLP_* variables", "cannot export traces: %w", err)
	}
	return e, nil
}

// Tracer returns a tracer whose spans p exports, or nil if p is nil. Unless opts has a sampler, the
// tracer uses the one in OTEL_TRACES_SAMPLER.
func (p *tracePipeline) Tracer(opts ...sdktrace.TracerProviderOption) trace.Tracer {
	if p == nil {
		return nil
	}
	opts = append([]sdktrace.TracerProviderOption{sdktrace.WithResource(p.resource), sdktrace.WithSpanProcessor(p.processor)}, opts...)
	return sdktrace.NewTracerProvider(opts...).Tracer("fairlead")
}

// Close exports the remaining spans, and gives up after two seconds. It does nothing if p is nil.
func (p *tracePipeline) Close() {
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	_ = p.processor.Shutdown(ctx) // the exporter reports lost spans
	p.exporter.abort()
}
