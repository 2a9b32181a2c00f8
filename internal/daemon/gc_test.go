package daemon

import "testing"

func TestHeapLimits(t *testing.T) {
	const mib = 1 << 20
	for _, tt := range []struct {
		name    string
		percent int
		live    uint64
		want    heapLimits
	}{
		{"a small gateway follows its percentage", gcPercent, 10 * mib, heapLimits{target: 40 * mib}},
		{"up to the headroom", gcPercent, 60 * mib, heapLimits{target: 64 * mib}},
		{"a large gateway collects in the background", gcPercent, 100 * mib, heapLimits{background: 64 * mib, target: 192 * mib}},
		{"a large leader grows by a third", controlGCPercent, 300 * mib, heapLimits{background: 100 * mib, target: 300 * mib}},
		{"an agent never exceeds its percentage", agentGCPercent, 400 * mib, heapLimits{background: 100 * mib, target: 300 * mib}},
	} {
		if got := heapLimitsFor(tt.percent, tt.live); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}
