package outcome

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

type oneService struct{}

func (oneService) Locate(string) (service, revision string, ok bool) { return "s", "r", true }
func (oneService) Describe(string) *ServiceInfo                      { return &ServiceInfo{} }

// flushRoutes returns the plausible rows about the instance i, by route.
func flushRoutes(t *testing.T, m *Merger) map[string]RouteOutcomes {
	out := map[string]RouteOutcomes{}
	m.Flush(func(e EncodedReport) {
		var r ServiceReport
		if err := r.Decode(e.Service, e.Data); err != nil {
			t.Fatal(err)
		}
		for _, route := range r.Routes {
			for _, rows := range []RouteRows{route.Failing, route.Served} {
				for key, x := range rows.Plausible(r.Reports) {
					if key == KeyOf("i") {
						out[route.Route] = *x
					}
				}
			}
		}
	})
	return out
}

func TestMerger_Routes(t *testing.T) {
	for name, c := range map[string]struct {
		row  Observation
		want map[string][4]uint32 // OK, Failed, PartOK and PartFailed
	}{
		"each route has its own cap": {
			Observation{OK: 990, Failed: 10, Routes: []RouteCounts{{Route: "a", OK: 990}, {Route: "b", Failed: 10}}},
			map[string][4]uint32{"a": {20, 0, 19, 0}, "b": {0, 10, 0, 1}},
		},
		"counts are limited to the row's": {
			Observation{OK: 2, Failed: 1, Routes: []RouteCounts{{Route: "a", OK: 1, Failed: 1 << 31}, {Route: "a", OK: 1}, {Route: "b", Failed: 5}}},
			map[string][4]uint32{"a": {1, 1, 1, 1}},
		},
		"refusals are the instance's": {Observation{Failed: 5, Refused: 5, Routes: []RouteCounts{{Route: "a", Failed: 5}}}, nil},
		"invalid names":               {Observation{OK: 2, Routes: []RouteCounts{{OK: 1}, {Route: "\n", OK: 1}}}, nil},
	} {
		m := NewMerger(oneService{}, &Discards{})
		c.row.Instance = "i"
		m.Add(NewStream("service/web", ""), Report{Sequence: 1, Rows: []Observation{c.row}})
		got := map[string][4]uint32{}
		for route, x := range flushRoutes(t, m) {
			got[route] = [4]uint32{x.OK, x.Failed, x.PartOK, x.PartFailed}
		}
		if fmt.Sprint(got) != fmt.Sprint(c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestMerger_InventedRoutesDoNotDisplaceOthers(t *testing.T) {
	m := NewMerger(oneService{}, &Discards{})
	report := func(identity, route string) {
		m.Add(NewStream(identity, ""), Report{Sequence: 1, Rows: []Observation{{Instance: "i", OK: 1, Routes: []RouteCounts{{Route: route, OK: 1}}}}})
	}
	for i := range 2 * maxReportedRoutes {
		report("service/hostile", fmt.Sprint("invented-", i))
	}
	report("service/web", "checkout")
	if got := flushRoutes(t, m); len(got) != rules.MaxNames+1 || got["checkout"].OK != 1 {
		t.Errorf("%d routes were reported, and checkout has %+v", len(got), got["checkout"])
	}
}
