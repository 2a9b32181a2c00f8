package scenario

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// requestsFailing returns ten minutes of requests to web-1, of which one in every n fails during s.
func requestsFailing(s span, n int, excuse string) (all []response) {
	const interval = 100 * time.Millisecond
	for at := time.Duration(0); at < 10*time.Minute; at += interval {
		r := response{span: instant(at), service: "web-1"}
		if at >= s.from && at < s.to && int((at-s.from)/interval)%n == 0 {
			r.failure, r.excuse = "500", excuse
		}
		all = append(all, r)
	}
	return all
}

func TestPager_Measure(t *testing.T) {
	const second = time.Second
	long, short := span{100 * second, 180 * second}, span{100 * second, 140 * second}
	pageAt := func(at time.Duration, services ...string) []page { return []page{{at, "HighErrorRate", services, ""}} }
	for name, tc := range map[string]struct {
		responses  []response
		steps      []Step
		pages      []page
		outage     string
		unprovoked int
	}{
		"paged in time":           {requestsFailing(long, 10, ""), nil, pageAt(145*second, "web-1"), "HighErrorRate after 45.0s", 0},
		"listed as affected":      {requestsFailing(long, 10, ""), nil, pageAt(145*second, "db", "web-1"), "HighErrorRate after 45.0s", 0},
		"paged too late":          {requestsFailing(long, 10, ""), nil, pageAt(191*second, "web-1"), "MISSED; no page", 0},
		"paged before it began":   {requestsFailing(long, 10, ""), nil, pageAt(90*second, "web-1"), "MISSED; no page", 1},
		"another service's page":  {requestsFailing(long, 10, ""), nil, pageAt(145*second, "web-2"), "MISSED; not named by HighErrorRate", 1},
		"too short for an outage": {requestsFailing(short, 1, ""), nil, pageAt(145*second, "web-1"), "", 0},
		"too few for an outage":   {requestsFailing(long, 25, ""), nil, nil, "", 0},
		"the tester's fault":      {requestsFailing(long, 1, "machine overloaded"), nil, nil, "", 0},
		"a page after a fault":    {nil, []Step{{At: 10 * second, Action: "kill", Length: 70 * second}}, pageAt(75 * second), "", 0},
		"long after a fault":      {nil, []Step{{At: 10 * second, Action: "kill", Length: 70 * second}}, pageAt(300 * second), "", 1},
		"after a bad release":     {nil, []Step{{Action: "deploy-erroring"}}, pageAt(200*second, "web-1"), "", 0},
		"after a good release":    {nil, []Step{{Action: "deploy-good"}}, pageAt(50*second, "web-1"), "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := pager{pages: tc.pages}
			p.addResponses(tc.responses)
			for _, s := range tc.steps {
				p.addStep(s, span{0, 100 * second})
			}
			got := p.measure()
			var outages string
			for _, o := range got.Outages {
				outages += strings.TrimPrefix(o.String(), "web-1 from 100.0s to 180.0s: ")
			}
			if outages != tc.outage || len(got.Unprovoked) != tc.unprovoked {
				t.Errorf("%s\nwant the outage %q and %d unprovoked pages", got, tc.outage, tc.unprovoked)
			}
		})
	}
}

func TestWebhookEvent_NamesAffectedServices(t *testing.T) {
	var e webhookEvent
	const body = `{"data": {"labels": {"alertname": "A", "service": "db"}, "annotations": {"details": "{\"affected\": \"api, web\"}"}}}`
	if err := json.Unmarshal([]byte(body), &e); err != nil || !slices.Equal(e.page(0).services, []string{"db", "api", "web"}) {
		t.Errorf("page = %+v, %v", e.page(0), err)
	}
}

func TestPlansForPages(t *testing.T) {
	for file, wantTroubles := range map[string]bool{"testdata/outages.txt": true, "testdata/quiet.txt": false} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		plan, err := ParsePlan(string(text))
		var p pager
		for _, s := range slices.Concat(plan...) {
			p.addStep(s, span{})
		}
		if err != nil || len(plan) == 0 || len(p.troubles) > 0 != wantTroubles {
			t.Errorf("%s has %d faults: %v", file, len(p.troubles), err)
		}
	}
}
