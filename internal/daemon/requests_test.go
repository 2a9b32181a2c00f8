package daemon

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestTopAndTap_ShowOnlyWhatTheUserMayRead(t *testing.T) {
	c := newAuthzCluster(t)
	c.cli("set", "db", "endpoints=127.0.0.1:9")
	c.awaitOutput("127.0.0.1:9", "resolve", "db")
	scoped := map[string]string{"FAIRLEAD_TOKEN": addUser(t, c.data, "dba", "--role", "viewer", "--service", "db")}
	tap := run(t, func(ctx context.Context, p options.Process) error {
		args := []string{"--data", c.data, "tap", "db", "--status", "5xx"}
		if code := cli.Run(ctx, cli.Env{Args: args, Stdout: p.Stdout, Stderr: p.Stderr, Getenv: func(name string) string { return scoped[name] }}); code != 0 {
			return fmt.Errorf("exit %d", code)
		}
		return nil
	}, c.data)
	tap.waitFor("waiting for requests")
	c.client("service/payroll").open("control", "ReportOutcomes", `{"sequence": 1, "requests": [{"service": "db", "rows": [
		{"method": "GET", "pattern": "/", "status": 200, "count": 90, "examples": [{"requestId": "fine"}]},
		{"method": "PUT", "pattern": "/rows/\u001b[2J", "status": 500, "failed": true, "count": 10, "examples": [{"requestId": "broken"}]}]}]}`).wait()

	tap.waitFor(`500  PUT /rows/\* .* id=broken\nand 9 more`)
	c.await("the requests are summed", func() bool { return strings.Contains(c.cli("top", "db"), "100 requests") })
	if out := c.cli("top", "db"); !regexp.MustCompile(`(?s)PUT /rows/\* .* 100% .*500:10\n.*service/payroll .* 10% .*broken`).MatchString(out) {
		t.Errorf("top printed:\n%s", out)
	}
	if out := c.cli("explain", "db"); !strings.Contains(out, "PUT /rows/*: 10 of 10 requests failed") {
		t.Errorf("explain printed:\n%s", out)
	}
	for args, want := range map[string]string{"top db": "(other callers)", "top db -o json": `"others": true`, "top db --caller payroll": "no such request"} {
		if _, out, errs := fairleadWithEnv(t, c.data, scoped, strings.Fields(args)...); !strings.Contains(out, want) || strings.Contains(out, "payroll") {
			t.Errorf("for a user with a scope, %s printed:\n%s%s", args, out, errs)
		}
	}
	if out := tap.out.String(); strings.Contains(out, "payroll") || strings.Contains(out, "fine") {
		t.Errorf("tap printed:\n%s", out)
	}
	noError(t, tap.stop())
	for _, args := range []string{"top absent", "tap absent", "tap db --status 6xx", "top db --since 8d", "top db --since 1h --path /"} {
		if code, _, errs := fairlead(t, c.data, strings.Fields(args)...); code != cli.ExitInvalid {
			t.Errorf("%s: exit %d: %s", args, code, errs)
		}
	}
}
