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
		"it is rolled back": {
			Catalog{Traffic: first, Rollout: Rollout{Revision: "web-2", Baseline: "web-1", Phase: PhaseRollingBack}},
			RevisionServing,
			"web-1 is live again, because web-2 was rolled back.",
		},
		"it is aborted": {
			Catalog{Traffic: first, Rollout: Rollout{Revision: "web-2", Baseline: "web-1", Phase: PhaseRolledBack, Reason: ReasonAborted}},
			RevisionFailed,
			"web-1 is live again, because the rollout of web-2 was aborted.",
		},
		"it is being checked": {
			Catalog{
				Traffic: []TrafficShare{{Revision: "web-1", Percent: 10}, {Revision: "web-2", Percent: 90}},
				Rollout: Rollout{Revision: "web-2", Phase: PhaseConfirming, CheckedAt: 100},
			}, RevisionServing, "web-2 is live. It was deployed by ana.",
		},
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

func TestReleaseNews_NamesWhoRolledBack(t *testing.T) {
	s := Snapshot{Service: "web", Catalog: Doc[Catalog]{Value: Catalog{Traffic: []TrafficShare{{Revision: "web-1", Percent: 100}}}}}
	s.Desired.Value = Desired{}.Next(ChangeDeploy, Author{By: "ana"}).Next(ChangeRollback, Author{By: "ben"})
	if news := s.ReleaseNews(); len(news) != 1 || news[0].Message != "web-1 is live again, after a rollback by ben." {
		t.Errorf("news = %v", news)
	}
}

func TestCatalog_Watches(t *testing.T) {
	for name, tc := range map[string]struct {
		rollout Rollout
		percent int
		want    bool
	}{
		"it is watched":           {Rollout{Revision: "web-2", Phase: PhaseWatching}, 100, true},
		"it is still suspected":   {Rollout{Revision: "web-2", Phase: PhaseComplete, Reason: ReasonSuspected}, 100, true},
		"it has lost its traffic": {Rollout{Revision: "web-2", Phase: PhaseComplete, Reason: ReasonSuspected}, 0, false},
		"it is verified":          {Rollout{Revision: "web-2", Phase: PhaseComplete, Reason: ReasonVerified}, 100, false},
		"it is being rolled back": {Rollout{Revision: "web-2", Phase: PhaseRollingBack}, 100, false},
		"another is watched":      {Rollout{Revision: "web-3", Phase: PhaseProgressing}, 90, false},
	} {
		c := Catalog{Rollout: tc.rollout, Traffic: []TrafficShare{{Revision: "web-2", Percent: tc.percent}}}
		if got := c.Watches("web-2"); got != tc.want {
			t.Errorf("%s: watches = %t, want %t", name, got, tc.want)
		}
	}
}
