package cli

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestRequestStatsText(t *testing.T) {
	got := requestStatsText(&fairleadv1.RequestStats{
		Requests: 2000, Errors: 2, P50: durationpb.New(1234567), P99: durationpb.New(time.Second),
	})
	if want := "2000 in the last 20-40s, 2 failed (0.10%); latency p50 1.2ms, p99 1s"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
