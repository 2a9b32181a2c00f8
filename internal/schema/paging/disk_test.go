package paging

import (
	"testing"
	"time"
)

func TestDiskWatch(t *testing.T) {
	const gib, minute, hour = 1 << 30, time.Minute, time.Hour
	type growth struct {
		length time.Duration
		gib    float64
	}
	for name, tc := range map[string]struct {
		size, free float64 // in GiB
		growth     []growth
		want       string // at the end
		ever       bool
	}{
		"steady":                   {100, 20, []growth{{2 * hour, 0}}, "", false},
		"small and nearly full":    {10, 0.5, []growth{{minute, 0}}, "95% full", true},
		"large, with much left":    {1000, 50, []growth{{2 * hour, 0}}, "", false},
		"small and half empty":     {0.25, 0.125, []growth{{minute, 0}}, "", false},
		"a runaway log":            {100, 20, []growth{{2 * minute, 5}}, "85% full, and will fill within 15 minutes at its recent rate", true},
		"a leak":                   {100, 20, []growth{{20 * minute, 6}}, "86% full, and will fill within an hour at its recent rate", true},
		"a slow leak":              {100, 20, []growth{{2 * hour, 4.5}}, "84% full, and will fill within 7 hours at its recent rate", true},
		"full in a week":           {100, 20, []growth{{24 * hour, 3}}, "", false},
		"one large file":           {100, 24, []growth{{hour, 0}, {20 * time.Second, 12}, {hour, 0}}, "", false},
		"a copy to an empty disk":  {100, 90, []growth{{5 * minute, 50}}, "", false},
		"the writer pauses":        {100, 20, []growth{{2 * minute, 5}, {5 * minute, 0}}, "85% full, and will fill within 15 minutes at its recent rate", true},
		"the writer has stopped":   {100, 20, []growth{{2 * minute, 5}, {15 * minute, 0}}, "", true},
		"space is freed":           {100, 20, []growth{{2 * minute, 5}, {5 * time.Second, -5}}, "", true},
		"a disk of unknown extent": {0, 0, []growth{{minute, 0}}, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			var w DiskWatch
			var got string
			now, free, ever := time.Unix(0, 0), tc.free, false
			for _, g := range tc.growth {
				start := free
				for i := 1.0; i <= g.length.Seconds(); i++ {
					now, free = now.Add(time.Second), start-g.gib*i/g.length.Seconds()
					got = w.Observe(DiskSample{now, int64(free * gib), int64(tc.size * gib)})
					ever = ever || got != ""
				}
			}
			if got != tc.want || ever != tc.ever {
				t.Errorf("problem = %q, and at any time: %t; want %q and %t", got, ever, tc.want, tc.ever)
			}
			if len(w.samples) > 400 {
				t.Errorf("%d samples are kept", len(w.samples))
			}
		})
	}
}
