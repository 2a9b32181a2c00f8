package daemon

import (
	"strings"
	"testing"
)

func TestAlerts_NameTheCalleeThatFails(t *testing.T) {
	c := newAuthzCluster(t)
	for name, address := range map[string]string{"web": "127.0.0.1:9", "db": "127.0.0.1:10"} {
		c.cli("set", name, "endpoints="+address)
		c.awaitOutput(address, "resolve", name)
	}
	front, web := c.client("service/front"), c.client("service/web")
	c.await("the alert of web names db", func() bool {
		front.open("control", "ReportOutcomes", `{"sequence": 1, "unsent": [{"service": "web", "unroutable": 1}]}`).wait()
		web.open("control", "ReportOutcomes", `{"sequence": 1, "unsent": [{"service": "db", "unroutable": 1}]}`).wait()
		out := c.cli("alerts", "web", "-o", "json")
		return strings.Contains(out, `"origin": "db"`) && strings.Contains(out, `"origin_kind": "callee"`)
	})
}
