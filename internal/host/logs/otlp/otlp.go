// Package otlp sends the lines of logs to an OpenTelemetry collector, over OTLP/HTTP.
//
// It does not use the SDK's exporter, which drops what its queue cannot hold, and has one resource for a process.
package otlp

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
)

const (
	logsPath         = "/v1/logs"
	requestTimeout   = 30 * time.Second
	maxResponseBytes = 64 << 10
)

type client struct {
	url, host, zone string
	header          http.Header
	http            *http.Client
}

// New returns the collector at an endpoint, without contacting it. It takes headers from the standard variables.
func New(endpoint, host, zone string) (logs.Collector, error) {
	u, err := url.Parse(endpoint)
	if err != nil || !isPlainURL(u) { // the URL is not quoted, as it may hold a password
		return nil, errcode.New(errcode.Invalid, "use a URL such as http://collector:4318, and put credentials in OTEL_EXPORTER_OTLP_LOGS_HEADERS",
			"invalid --otlp-logs-endpoint: expected an http or https URL without a user or query")
	}
	header, err := parseHeaders(cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_LOGS_HEADERS"), os.Getenv("OTEL_EXPORTER_OTLP_HEADERS")))
	if err != nil {
		return nil, err
	}
	header.Set("Content-Type", "application/x-protobuf")
	u.Path = strings.TrimSuffix(strings.TrimSuffix(u.Path, "/"), logsPath) + logsPath
	c := &client{url: u.String(), host: host, zone: zone, header: header, http: &http.Client{
		Timeout: requestTimeout,
		// A redirect could turn the request into a GET that succeeds, or take the headers elsewhere.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	return c.send, nil
}

func isPlainURL(u *url.URL) bool {
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	hasExtras := u.User != nil || u.RawQuery != ""
	return isHTTP && u.Host != "" && !hasExtras
}

func parseHeaders(list string) (http.Header, error) {
	header := http.Header{}
	for pair := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' }) {
		name, escaped, hasValue := strings.Cut(pair, "=")
		value, err := url.PathUnescape(strings.TrimSpace(escaped))
		name = strings.TrimSpace(name)
		valid := httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(value)
		if !hasValue || err != nil || !valid {
			return nil, errcode.New(errcode.Invalid, "use NAME=VALUE,NAME=VALUE", "invalid OTEL_EXPORTER_OTLP_LOGS_HEADERS or OTEL_EXPORTER_OTLP_HEADERS")
		}
		header.Add(name, value)
	}
	return header, nil
}

func (c *client) send(ctx context.Context, lines []logs.Line) error {
	body, err := proto.Marshal(c.request(lines))
	if err != nil {
		return fmt.Errorf("%w: %w", logs.ErrRejected, err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = c.header.Clone()
	resp, err := c.http.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	answer, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes)) // the status is what counts
	switch resp.StatusCode {
	case http.StatusOK, http.StatusAccepted, http.StatusNoContent:
		var result collectorpb.ExportLogsServiceResponse
		_ = proto.Unmarshal(answer, &result) // it is optional
		if n := result.GetPartialSuccess().GetRejectedLogRecords(); n > 0 {
			return fmt.Errorf("%w: %d of %d lines: %.200q", logs.ErrRejected, n, len(lines), result.GetPartialSuccess().GetErrorMessage())
		}
		return nil
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return fmt.Errorf("%w with status %d", logs.ErrRejected, resp.StatusCode)
	default: // the collector or its configuration can be repaired
		return fmt.Errorf("the collector answered with status %d", resp.StatusCode)
	}
}

// request has one resource for each instance.
func (c *client) request(lines []logs.Line) *collectorpb.ExportLogsServiceRequest {
	req, now := &collectorpb.ExportLogsServiceRequest{}, uint64(time.Now().UnixNano())
	var scope *logspb.ScopeLogs
	for i, l := range lines {
		if i == 0 || l.Log != lines[i-1].Log {
			scope = &logspb.ScopeLogs{Scope: &commonpb.InstrumentationScope{Name: "fairlead"}}
			req.ResourceLogs = append(req.ResourceLogs, &logspb.ResourceLogs{Resource: c.resource(l.Instance), ScopeLogs: []*logspb.ScopeLogs{scope}})
		}
		scope.LogRecords = append(scope.LogRecords, &logspb.LogRecord{
			TimeUnixNano: uint64(l.Time.UnixNano()), ObservedTimeUnixNano: now, Body: text(strings.ToValidUTF8(string(l.Text), "\uFFFD")),
		})
	}
	return req
}

func (c *client) resource(inst logs.Instance) *resourcepb.Resource {
	attributes := []*commonpb.KeyValue{
		{Key: "service.name", Value: text(inst.Service)},
		{Key: "service.version", Value: text(inst.Revision)},
		{Key: "service.instance.id", Value: text(inst.ID)},
		{Key: "host.name", Value: text(c.host)},
		{Key: "cloud.availability_zone", Value: text(c.zone)},
	}
	if inst.IsTask {
		attributes = append(attributes,
			&commonpb.KeyValue{Key: "fairlead.task.index", Value: number(inst.Task)},
			&commonpb.KeyValue{Key: "fairlead.task.attempt", Value: number(inst.Attempt)})
	}
	return &resourcepb.Resource{Attributes: attributes}
}

func text(s string) *commonpb.AnyValue {
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: s}}
}

func number(n int) *commonpb.AnyValue {
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: int64(n)}}
}
