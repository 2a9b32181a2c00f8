//go:build slow

package daemon

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"google.golang.org/grpc/codes"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// A cluster goes from allow through report to deny, and then through an outage and a new leader.
func TestDefaultDeny_Cluster(t *testing.T) {
	c := newAuthzCluster(t)
	joining := func(role string) options.Join {
		return options.Join{Name: "edge", Control: []string{c.address["control"]}, Token: createToken(t, c.data, role)}
	}
	gateway, relay := joining("gateway"), joining("relay")
	internal := run(t, func(ctx context.Context, p options.Process) error {
		return Roles{}.Gateway(ctx, options.Gateway{
			Process: p, Join: gateway, Listen: anyPort, HostListen: anyPort, Ops: anyPort, Listeners: options.Listeners{InternalListen: anyPort},
		})
	}, tempDataDir(t)).waitFor(`(?i)internal.*?(127\.0\.0\.1:\d+)`)[1]
	nameServer := run(t, func(ctx context.Context, p options.Process) error {
		return Roles{}.Relay(ctx, options.Relay{Process: p, Join: relay, Listen: anyPort, Ops: anyPort, Outputs: options.Outputs{DNS: anyPort}})
	}, tempDataDir(t)).waitFor(`DNS ([0-9.:]+)`)[1]
	run(t, hostRunner(joining("host")), tempDataDir(t)).waitFor("host is up")
	c.cli("deploy", "secret", "--visibility", "cluster-local", "--", "sh", "-c", `exec python3 -m http.server "$PORT" --bind 127.0.0.1`)
	c.cli("set", "ledger", "endpoints=127.0.0.1:9")

	batch := c.client("caller/batch")
	rpc := func(method, request string) func(string) string {
		return func(name string) string {
			s := batch.open("control", method, strings.ReplaceAll(request, "SERVICE", name))
			defer s.cancel()
			return fmt.Sprint(s.next(), " ", s.err)
		}
	}
	probes := map[string]func(name string) string{
		"Resolve":  rpc("Resolve", `{"service": "SERVICE"}`),
		"Register": rpc("Register", `{"service": "SERVICE", "address": "10.0.0.1:80"}`),
		"ReportOutcomes": func(name string) string {
			s := batch.open("control", "ReportOutcomes", `{"sequence": 1, "loads": [{"service": "`+name+`", "ok": 1}]}`)
			return fmt.Sprint(s.wait(), s.response)
		},
		"DNS": func(name string) string {
			m, err := dns.Exchange(new(dns.Msg).SetQuestion(name+".fairlead.internal.", dns.TypeSRV), nameServer)
			if _, timeout := err.(net.Error); timeout {
				return "timeout"
			}
			c.check(err)
			return dns.RcodeToString[m.Rcode]
		},
		"gateway": func(name string) string {
			req, err := http.NewRequest(http.MethodGet, "http://"+internal, nil)
			c.check(err)
			req.Host, req.Close = name+".localhost", true
			resp, err := http.DefaultClient.Do(req)
			c.check(err)
			defer resp.Body.Close()
			body, err := io.ReadAll(resp.Body)
			c.check(err)
			return fmt.Sprint(resp.StatusCode, " ", string(body))
		},
	}
	awaitAccess := func() {
		for protocol, want := range map[string]string{"Resolve": "OK", "DNS": "NOERROR", "gateway": "200"} {
			c.await(protocol+" works", func() bool { return strings.HasPrefix(probes[protocol]("secret"), want) })
		}
	}
	awaitConcealed := func(protocols ...string) {
		for _, protocol := range protocols {
			c.await(protocol+" conceals the service", func() bool {
				unknown := probes[protocol]("absent")
				return strings.ReplaceAll(probes[protocol]("secret"), "secret", "absent") == unknown && !strings.Contains(unknown, "secret")
			})
		}
	}

	c.cli("set", "default-access", "mode=report")
	c.await("the report lists every caller", func() bool {
		awaitAccess()
		report := c.cli("status", "default-access")
		return strings.Contains(report, "caller/batch") && strings.Contains(report, "dns/edge") && strings.Contains(report, "gateway/edge")
	})
	code, out, errs := fairlead(t, c.data, "set", "default-access", "mode=deny")
	if code == 0 || !strings.Contains(errs, "fairlead status default-access") {
		t.Fatalf("deny was not refused with a remedy: exit %d: %s%s", code, out, errs)
	}
	wantContains(t, c.cli("status", "default-access"), "fairlead set secret policy.allowedCallers+=caller/batch")
	c.cli("set", "default-access", "mode=deny", "--force")
	awaitConcealed("Resolve", "Register", "ReportOutcomes", "DNS", "gateway")
	if got := rpc("Register", `{"service": "batch", "address": "127.0.0.1:9"}`)(""); !strings.HasPrefix(got, "InvalidArgument") || strings.Contains(got, "ledger") {
		t.Errorf("registering another service's address: %s", got)
	}
	if _, text := get(t, "http://"+c.address["ops"]+"/metrics"); !strings.Contains(text, `fairlead_authz_default_access{mode="deny"} 1`) {
		t.Error("the metrics do not show the mode")
	}
	t.Log(c.cli("explain", "secret"))

	stopRoles(t, c.control)
	if answer, response := probes["DNS"]("secret"), probes["gateway"]("secret"); answer == "NOERROR" || !strings.HasPrefix(response, "404") {
		t.Errorf("during an outage, got %s and %s", answer, response)
	}
	c.startControl()
	c.await("the new leader denies the caller", func() bool {
		code := batch.call("control", "Resolve", `{"service": "secret"}`)
		if code == codes.OK {
			t.Fatal("the new leader allowed the caller")
		}
		return code == codes.PermissionDenied
	})
	c.cli("set", "secret", "policy.allowedCallers+=*")
	awaitAccess()
}
