package eligibility

import "testing"

func TestEjectionBlocker_DescribesPastFailures(t *testing.T) {
	c := &Params{Contract: Contract{ErrorRateThreshold: 240}}
	a := &assessment{errorRate: 431}
	const want = "not ejected (below-threshold): 43.1% of requests failed earlier, but 0% in the last few seconds"
	if got := a.ejectionBlocker(c).describe(c, a); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
