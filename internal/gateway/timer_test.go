package gateway

import (
	"testing"
	"time"
)

func TestUploadTimer_EnforcesMinimumRate(t *testing.T) {
	t.Parallel()
	type read struct {
		n       int
		elapsed time.Duration
	}
	for name, c := range map[string]struct {
		reads []read
		want  time.Duration
	}{
		"initial timeout":                 {nil, 20 * time.Second},
		"waiting consumes the timeout":    {[]read{{0, 15 * time.Second}}, 5 * time.Second},
		"trickle barely extends it":       {[]read{{1, 10 * time.Second}, {1, 9 * time.Second}}, time.Second + 4*time.Millisecond},
		"minimum rate restores it":        {[]read{{5000, 10 * time.Second}}, 20 * time.Second},
		"burst does not exceed it":        {[]read{{1 << 30, time.Second}}, 20 * time.Second},
		"half the minimum rate times out": {[]read{{10_000, 40 * time.Second}}, 0},
	} {
		p := uploadTimer{timeout: 20 * time.Second}
		for _, r := range c.reads {
			p.record(r.n, r.elapsed)
		}
		if got := p.nextReadTimeout(); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
