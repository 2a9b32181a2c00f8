package agent_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestReport_ClassifiesStatusCodesByContract(t *testing.T) {
	p := resolvertest.New(t)
	valid := map[string]string{ // by service, whose one instance has the same name
		"listed-http": `"httpStatus":404`, "unlisted-http": `"httpStatus":400,"latency":"0.008s"`,
		"listed-grpc": `"grpcStatus":5`, "grpc-ok": `"grpcStatus":0,"latency":"0.008s"`, "unlisted-grpc": `"grpcStatus":12`,
	}
	for name := range valid {
		p.Publish(view.Service{Name: name, Endpoints: []view.Endpoint{resolvertest.Endpoint(name, "127.0.0.1:9")}, Attributes: view.Attributes{
			FailureCodes: view.FailureCodes{HTTP: []uint32{404}, GRPC: []uint32{5}}, Slow: view.SlowThreshold{FloorMillis: 50},
		}})
	}
	a := start(t, p, t.TempDir(), agent.Config{})
	for name, fields := range valid {
		pick := a.awaitOK("/v1/pick/" + name).text("pick")
		for _, invalid := range []string{
			`"httpStatus":99`, `"grpcStatus":17`, `"httpStatus":200,"grpcStatus":0`, `"outcome":"good","httpStatus":200`, `"latency":"1s"`,
		} {
			if r := a.report(fmt.Sprintf(`{"pick":%q,%s}`, pick, invalid)); r.status != http.StatusBadRequest {
				t.Errorf("%s: got %v, want status 400", invalid, r)
			}
		}
		if r := a.report(fmt.Sprintf(`{"pick":%q,%s}`, pick, fields)); r.text("accepted") != "1" {
			t.Errorf("%s: got %v", fields, r)
		}
	}
	if err := p.AwaitOutcomes(t.Context(), func(got map[string]resolvertest.Outcomes) bool { return len(got) == len(valid) }); err != nil {
		t.Fatal(err)
	}
	if got := p.Outcomes(); got["listed-http"].Failed != 1 || got["listed-grpc"].Failed != 1 || got["unlisted-http"].OK != 1 || got["grpc-ok"].OK != 1 ||
		got["grpc-ok"].MaxLatency == 0 {
		t.Errorf("outcomes = %v, want failures only for the listed codes, and one latency", got)
	}
	for name, got := range p.Outcomes() {
		if want := strings.HasPrefix(name, "unlisted"); (got.ClientErrors == 1) != want || want && got.MaxLatency > 0 {
			t.Errorf("%s: got %+v, want a client error without latency = %v", name, got, want)
		}
	}
	r := a.get("/v1/resolve/grpc-ok")
	if r.text("failureCodes") != "map[grpc:[5] http:[404]]" || r.body["slow"].(map[string]any)["floorMillis"] != 50.0 {
		t.Errorf("the view lacks the contract's settings: %v", r)
	}
}
