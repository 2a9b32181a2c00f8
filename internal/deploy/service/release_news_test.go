package service

import (
	"strings"
	"testing"
)

func TestReleaseNews(t *testing.T) {
	first, second := []TrafficShare{{Revision: "web-1", Percent: 100}}, []TrafficShare{{Revision: "web-1"}, {Revision: "web-2", Percent: 100}}
	for name, tc := range map[string]struct {
		catalog Catalog
		latest  RevisionState
		want    string
	}{
		"a deploy has begun":    {Catalog{Traffic: first}, RevisionPending, "web-1 is live."},
		"a canary":              {Catalog{Traffic: []TrafficShare{{Revision: "web-1", Percent: 10}, {Revision: "web-2", Percent: 90}}}, RevisionServing, ""},
		"it has finished":       {Catalog{Traffic: second}, RevisionServing, "web-2 is live. It was deployed by ana."},
		"it has failed":         {Catalog{Traffic: first}, RevisionFailed, "web-1 is live. The deploy of web-2 has failed: it exited. Run `fairlead explain web`."},
		"an alert reports that": {Catalog{Traffic: first, Rollout: Rollout{Revision: "web-2", Phase: PhaseRolledBack}}, RevisionFailed, "web-1 is live."},
	} {
		s := Snapshot{Service: "web", Catalog: Doc[Catalog]{Value: tc.catalog}, Revisions: []Doc[Revision]{
			{Version: 1, Value: Revision{Name: "web-1", Number: 1, Generation: 1}},
			{Version: 1, Value: Revision{Name: "web-2", Number: 2, Generation: 2, State: tc.latest, Reason: "it exited."}},
		}}
		s.Desired.Value.Changes = []Change{{Generation: 2, By: "ana"}}
		var got []string
		for _, a := range s.ReleaseNews() {
			got = append(got, a.Message)
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: news = %q, want %q", name, got, tc.want)
		}
	}
}
