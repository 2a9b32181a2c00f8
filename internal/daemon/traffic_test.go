package daemon

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

func TestExplain_ReportsFailingLoadsOfWorkload(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	control, api := startControl(t, data, anyPort)
	if code, _, errs := fairlead(t, data, "set", "pay", "endpoints=[{address: '127.0.0.1:9', zone: z}]"); code != 0 {
		t.Fatal(errs)
	}
	dir, err := credential.Open(issueCaller(t, data, "client"))
	noError(t, err)
	conn, err := grpc.NewClient(api, grpc.WithTransportCredentials(credentials.NewTLS(dir.TLS("control"))))
	noError(t, err)
	waitForOutput(t, data, "127.0.0.1:9", "resolve", "pay")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := pb.NewEvidenceServiceClient(conn).ReportOutcomes(ctx)
	noError(t, err)
	// An invalid workload name does not end the stream.
	noError(t, stream.Send(&pb.ReportOutcomesRequest{Sequence: 1, Workload: "a\nb"}))
	sequence := uint64(1)
	noError(t, pollUntil(ctx, func() bool {
		sequence++
		noError(t, stream.Send(&pb.ReportOutcomesRequest{Sequence: sequence, Workload: "app", Loads: []*pb.RevisionLoad{{Service: "pay", Failed: 100}}}))
		_, out, _ := fairlead(t, data, "explain", "pay", "-o", "json")
		return strings.Contains(out, "UnattributedErrors")
	}))
	noError(t, errors.Join(conn.Close(), control.stop()))
}

func TestExplain_ShowsCallsOfJob(t *testing.T) {
	c := newAuthzCluster(t)
	for name, address := range map[string]string{"db": "127.0.0.1:9", "vault": "127.0.0.1:10"} {
		c.cli("set", name, "endpoints="+address)
		c.awaitOutput(address, "resolve", name)
	}
	c.cli("set", "vault", "policy.allowedCallers+=service/other")
	c.cli("job", "deploy", "check", "--", "true")
	const allow = "fairlead set vault policy.allowedCallers+=service/check"
	client := c.client("service/check")
	c.await("the job's calls are shown", func() bool {
		client.open("control", "ReportOutcomes", `{"sequence": 1, "unsent": [{"service": "db", "unroutable": 1}, {"service": "vault", "denied": 1}]}`).wait()
		return strings.Contains(c.cli("explain", "check"), allow)
	})
	for name, pattern := range map[string]string{
		"check": `CALLEE .*\ndb +[\d.]+ +100\.0%`, "db": `CALLER .*\nservice/check +[\d.]+ +100\.0%`, "vault": regexp.QuoteMeta(allow),
	} {
		out := c.cli("explain", name)
		if t.Log(out); !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("explain %s does not match %s", name, pattern)
		}
	}
}
