package api

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// rawRequest sends a plain HTTP request and returns the status and body.
func (w *fixture) rawRequest(method, path, contentType, body string) (int, string) {
	w.t.Helper()
	req, err := http.NewRequestWithContext(w.ctx, method, w.url+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		w.t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		w.t.Fatal(err)
	}
	return res.StatusCode, string(text)
}

func TestHandler_UnknownPathListsMethods(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, c := range []struct{ method, path, contentType, want string }{
		{"GET", "/", "", "/fairlead.v1.ServiceAPIService/METHOD"},
		{"GET", "/healthz", "", "/fairlead.v1.AdminAPIService/METHOD"},
		{"POST", "/v1/services", "application/json", "unknown API path \\\"/v1/services\\\""},
		{"POST", "/fairlead.v1.ServiceAPIService/GetStaus", "application/json", "unknown API path"},
		{"GET", "/fairlead.v1.ServiceAPIService/GetStaus", "", "GetStatus"},
		{"GET", "/fairlead.v1.ServiceAPIService/", "", "METHOD"},
	} {
		status, text := w.rawRequest(c.method, c.path, c.contentType, "{}")
		if status != http.StatusNotFound || !strings.Contains(text, c.want) {
			t.Errorf("%s %s = %d %s, want 404 and %q", c.method, c.path, status, text, c.want)
		}
	}
}

func TestHandler_RejectsUnknownField(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, contentType := range []string{"application/json", "application/json; charset=utf-8"} {
		status, text := w.rawRequest("POST", "/fairlead.v1.ServiceAPIService/Deploy", contentType,
			`{"service":"hello","instances":1,"template":{"command":["true"],"readypath":"/healthz"}}`)
		var apiErr struct{ Code, Message string }
		if err := json.Unmarshal([]byte(text), &apiErr); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if status != http.StatusBadRequest || apiErr.Code != "invalid_argument" || !strings.Contains(apiErr.Message, `"readypath"`) {
			t.Errorf("%s: unknown field: got %d %s, want 400", contentType, status, text)
		}
		if status, text = w.rawRequest("POST", "/fairlead.v1.ServiceAPIService/GetService", contentType, `{"service":"hello"}`); status != http.StatusNotFound || !strings.Contains(text, `service \"hello\" not found`) {
			t.Errorf("%s: GetService after a rejected deploy = %d %s, want 404", contentType, status, text)
		}
	}
}

func TestHandler_RejectsSettingOfANewerClient(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	template := &pb.Template{Command: []string{"app"}}
	template.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 9999, protowire.VarintType), 1))
	_, err := w.deploy(&pb.DeployRequest{Service: "hello", Template: template})
	if !errcode.HasReason(errcode.FromConnect(err), "UnknownField") {
		t.Errorf("Deploy: %v", err)
	}
}
