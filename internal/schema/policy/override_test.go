package policy

import (
	"testing"
	"time"
)

func TestRecord_RecoversWhenClockIsCorrected(t *testing.T) {
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	ahead := now.Add(11 * 24 * time.Hour)
	r := OverrideRecord{Overrides: []Override{
		{Target: "a", Duration: time.Hour, ExpiresAt: ahead.Add(time.Hour)},
		{Target: "b", Duration: time.Hour, ExpiresAt: ahead.Add(ApprovalTimeout), Pending: true},
	}}
	for range OverrideRateLimit {
		r.Requests = append(r.Requests, OverrideRequest{Actor: "ann", At: ahead})
	}
	if wait := r.RateLimitDelay("ann", now); wait != 0 {
		t.Errorf("RateLimitDelay = %v, want none", wait)
	}
	rest, ended, changed := r.WithoutExpired(now)
	if !changed || len(ended) > 0 || rest.Overrides[0].ExpiresAt.Sub(now) != time.Hour || rest.Overrides[1].ExpiresAt.Sub(now) != ApprovalTimeout {
		t.Errorf("WithoutExpired = %+v, %v, %v; want the durations to count from now", rest, ended, changed)
	}
	if _, _, changed := rest.WithoutExpired(now); changed {
		t.Error("the corrected record changed again")
	}
}
