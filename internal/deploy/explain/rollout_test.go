package explain

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

func TestDescribeSample_SaysWhatHasNotFinished(t *testing.T) {
	const p50, p95 = 1500 * time.Millisecond, 2 * time.Second
	for want, s := range map[string]canary.Summary{
		"web-2: 1 of 66 requests failed, p50 1.5s, p95 2s.": {Requests: 66, Errors: 1, P50: p50, P95: p95},
		"web-2: none of 66 requests has been answered.":     {Requests: 66, Overdue: 66, Unfinished: 66, P50: p50, P95: p95},
		"web-2: 65 of 65 finished requests failed, up to 10 had no response yet, p50 at least 1.5s, p95 at least 2s.": {
			Requests: 75, Errors: 65, Overdue: 10, Unfinished: 10, P50: p50, P95: p95,
		},
		"web-2: 0 of 66 requests failed, p50 at least 1.5s, p95 at least 2s.": {Requests: 66, Overdue: 40, P50: p50, P95: p95},
	} {
		if got := describeSample("web-2", s, 0).Message; got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}
