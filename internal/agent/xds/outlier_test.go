package xds

import (
	"slices"
	"testing"

	predicatev3 "github.com/envoyproxy/go-control-plane/envoy/config/common/matcher/v3"

	"github.com/fairlead-platform/fairlead/view"
)

func TestFailureMatcher_Omits429(t *testing.T) {
	for _, tt := range []struct {
		codes []uint32
		want  [][2]int64 // half-open ranges
	}{
		{nil, [][2]int64{{500, 600}}},
		{[]uint32{428, 429, 430}, [][2]int64{{428, 429}, {430, 431}}},
		{[]uint32{429}, nil},
	} {
		m := failureMatcher(&view.FailureCodes{HTTP: tt.codes})
		var got [][2]int64
		for _, rule := range append([]*predicatev3.MatchPredicate{m}, m.GetOrMatch().GetRules()...) {
			for _, header := range rule.GetHttpResponseHeadersMatch().GetHeaders() {
				got = append(got, [2]int64{header.GetRangeMatch().GetStart(), header.GetRangeMatch().GetEnd()})
			}
		}
		if m == nil || !slices.Equal(got, tt.want) {
			t.Errorf("codes %v: the matcher is %v, want the ranges %v", tt.codes, m, tt.want)
		}
	}
}
