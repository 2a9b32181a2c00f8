package otlp

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
)

func send(t *testing.T, handler http.HandlerFunc, lines ...logs.Line) error {
	t.Helper()
	server := httptest.NewServer(handler)
	defer server.Close()
	collector, err := New(server.URL+"/base/", "h1", "a")
	if err != nil {
		t.Fatal(err)
	}
	return collector(t.Context(), lines)
}

func TestSend_HasOneResourceForEachInstance(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_LOGS_HEADERS", "Authorization=Bearer%20x, a=b")
	web, task := &logs.Log{Instance: logs.Instance{Service: "web"}}, &logs.Log{Instance: logs.Instance{Service: "batch", IsTask: true, Task: 7}}
	var got collectorpb.ExportLogsServiceRequest
	err := send(t, func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if err := proto.Unmarshal(body, &got); err != nil || r.URL.Path != "/base/v1/logs" || r.Header.Get("Authorization") != "Bearer x" {
			t.Errorf("request for %s with %v: %v", r.URL, r.Header, err)
		}
	}, logs.Line{Log: web}, logs.Line{Log: web, Time: time.Unix(0, 5), Text: []byte("a\xff")}, logs.Line{Log: task})
	resources := got.GetResourceLogs()
	if err != nil || len(resources) != 2 {
		t.Fatalf("sent %v: %v", &got, err)
	}
	if record := resources[0].GetScopeLogs()[0].GetLogRecords()[1]; record.GetTimeUnixNano() != 5 || record.GetBody().GetStringValue() != "a\uFFFD" {
		t.Errorf("record = %v", record)
	}
	if a := resources[1].GetResource().GetAttributes(); a[0].GetValue().GetStringValue() != "batch" || a[5].GetValue().GetIntValue() != 7 {
		t.Errorf("attributes = %v", a)
	}
}

func TestSend_GivesUpOnlyOnWhatCannotSucceed(t *testing.T) {
	partial, _ := proto.Marshal(&collectorpb.ExportLogsServiceResponse{PartialSuccess: &collectorpb.ExportLogsPartialSuccess{RejectedLogRecords: 1}})
	for status, final := range map[int]bool{200: true, 400: true, 413: true, 302: false, 401: false, 404: false, 429: false, 503: false} {
		err := send(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", "/login")
			w.WriteHeader(status)
			_, _ = w.Write(partial)
		}, logs.Line{Log: &logs.Log{}})
		if err == nil || errors.Is(err, logs.ErrRejected) != final {
			t.Errorf("status %d: error = %v", status, err)
		}
	}
}

func TestNew_RejectsBadInputWithoutQuotingIt(t *testing.T) {
	for endpoint, headers := range map[string]string{
		"localhost:4318": "", "grpc://localhost": "", "http://u:hunter2@localhost": "", "http://localhost?key=hunter2": "",
		"http://localhost": "hunter2", "https://localhost": "a=hunter2%0A",
	} {
		t.Setenv("OTEL_EXPORTER_OTLP_LOGS_HEADERS", headers)
		if _, err := New(endpoint, "h1", "a"); !errors.Is(err, errcode.Invalid) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("New(%q) with headers %q = %v", endpoint, headers, err)
		}
	}
}
