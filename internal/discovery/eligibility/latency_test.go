package eligibility

import (
	"encoding/json"
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestLikelihoodBits_MatchesFloatingPoint(t *testing.T) {
	f := func(x uint32) float64 { return float64(x) * math.Log2(float64(max(x, 1))) }
	entropy := func(part, whole uint32) float64 { return f(whole) - f(part) - f(whole-part) }
	for _, c := range [][4]uint32{{4, 4, 0, 160}, {10, 30, 5, 500}, {100, 128, 900, 8000}, {1, 1, 0, 1}} {
		want := entropy(c[0]+c[2], c[1]+c[3]) - entropy(c[0], c[1]) - entropy(c[2], c[3])
		if got := likelihoodBits(c[0], c[1], c[2], c[3]); math.Abs(float64(got)+0.5-want) > 0.6 {
			t.Errorf("%v: got %d, want %.1f", c, got, want)
		}
	}
	if got := likelihoodBits(0, 100, 100, 100) + likelihoodBits(5, 5, 0, 0); got != 0 {
		t.Errorf("got %d for a faster instance and for no peers", got)
	}
}

func TestContract_LatencyAndFailureCodes(t *testing.T) {
	for text, want := range map[string]struct {
		slow  view.SlowThreshold
		codes view.FailureCodes
		err   string
	}{
		`{}`: {},
		`{"latency": {"ratio": 3}, "failureCodes": {"http": ["500-599", 429]}}`: {},
		`{"latency": {"ratio": 2.5, "floor": 0.1}}`:                             {slow: view.SlowThreshold{RatioPercent: 250, FloorMillis: 100}},
		`{"latency": {"disabled": true}}`:                                       {slow: view.SlowThreshold{Disabled: true}},
		`{"failureCodes": {"http": ["502-504", 503, "408"]}}`:                   {codes: view.FailureCodes{HTTP: []uint32{408, 502, 503, 504}}},
		`{"failureCodes": {"grpc": ["UNAVAILABLE", "ABORTED", "ABORTED"]}}`:     {codes: view.FailureCodes{GRPC: []uint32{10, 14}}},
		`{"latency": {"ratio": 1}}`:                                             {err: "latency.ratio"},
		`{"latency": {"floor": 20}}`:                                            {err: "latency.floor"},
		`{"failureCodes": {"http": [200]}}`:                                     {err: "failureCodes.http"},
		`{"failureCodes": {"http": ["504-502"]}}`:                               {err: "failureCodes.http"},
		`{"failureCodes": {"http": [true]}}`:                                    {err: "failureCodes.http"},
		`{"failureCodes": {"grpc": ["OK"]}}`:                                    {err: "failureCodes.grpc"},
	} {
		c := DefaultContract()
		if err := json.Unmarshal([]byte(text), &c); err != nil {
			t.Fatal(err)
		}
		if err := c.Validate(); (err != nil) != (want.err != "") || err != nil && !strings.Contains(err.Error(), want.err) {
			t.Errorf("%s: error is %v, want %q", text, err, want.err)
		} else if slow, codes := c.Latency.Published(), c.FailureCodes.WithDefaults().Published(); err == nil &&
			!(reflect.DeepEqual(slow, want.slow) && reflect.DeepEqual(codes, want.codes)) {
			t.Errorf("%s: published %+v and %+v", text, slow, codes)
		}
	}
}
