package alerting

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
)

func (f *fixture) holdAlerts(d time.Duration, alerts ...Alert) {
	f.locked(func() { f.conditions = alerts })
	time.Sleep(d)
	synctest.Wait()
}

func TestOneCauseGivesOnePage(t *testing.T) {
	const minute = time.Minute
	fromDB := paging.Origin{Kind: paging.FromCallee, Name: "db", Text: "Likely origin: db.", Root: paging.OfService("db").Root}
	down := Alert{Alert: condition.NoHealthyInstances.Raise("Down."), Service: "db", Owner: "pay", Origin: paging.OfService("db")}
	errorsOf := func(service, owner string) Alert {
		return Alert{Alert: condition.HighErrorRate.Raise("Failing."), Service: service, Owner: owner, Origin: fromDB}
	}
	web, api := errorsOf("web", "pay"), errorsOf("api", "pay")
	suspected := Alert{Alert: condition.RegressionSuspected.Raise("{revision} may have regressed.", "web-2"), Service: "web", Owner: "pay"}
	for name, test := range map[string]func(*fixture){
		"CallersAreListedOnThePageOfTheirCallee": func(f *fixture) {
			f.holdAlerts(50*time.Second, web, down, api)
			if f.expect("a", "+NoHealthyInstances/pay"); f.last.Annotations["summary"] != "Down. Also affected: api, web." {
				f.t.Errorf("summary = %q", f.last.Annotations["summary"])
			}
			all, _ := f.List(f.t.Context(), "")
			for _, s := range all {
				if covered := s.CoveredBy == down.ID(); covered != (s.Service != "db") {
					f.t.Errorf("%s is covered by %q", s.Service, s.CoveredBy)
				}
			}
		},
		"ReceiverCanAskForAll": func(f *fixture) {
			f.add("everything", webhook("everything"))
			f.holdAlerts(minute, web, down)
			f.expect("everything", "+HighErrorRate/pay +NoHealthyInstances/pay")
			f.stop()
			f.start()
			f.holdAlerts(minute, web, down)
			f.expect("a", "+NoHealthyInstances/pay")
		},
		"EachOwnerIsPaged": func(f *fixture) {
			f.holdAlerts(minute, down, errorsOf("web", "shop"))
			f.expect("a", "+HighErrorRate/shop +NoHealthyInstances/pay")
			if a := f.last.Annotations; a["summary"] != "Failing. Likely origin: db." || !strings.Contains(a["details"], `"origin":"db","origin_kind":"callee"`) {
				f.t.Errorf("annotations = %v", a)
			}
		},
		"FirstPageStays": func(f *fixture) {
			f.holdAlerts(minute, web)
			f.holdAlerts(minute, web, down)
			f.expect("a", "+HighErrorRate/pay")
		},
		"SlowRecoveryOfACallerPagesNobody": func(f *fixture) {
			f.holdAlerts(2*minute, web, down)
			f.holdAlerts(30*time.Second, web)
			f.holdAlerts(5 * minute)
			f.expect("a", "ordered:+NoHealthyInstances/pay -NoHealthyInstances/pay")
		},
		"CallerThatKeepsFailingIsPaged": func(f *fixture) {
			f.holdAlerts(2*minute, web, down)
			f.holdAlerts(2*minute, web)
			f.expect("a", "ordered:+NoHealthyInstances/pay -NoHealthyInstances/pay +HighErrorRate/pay")
		},
		"SuspicionOutlastsGapsInItsSigns": func(f *fixture) {
			for range 3 {
				f.holdAlerts(minute, suspected)
				f.holdAlerts(4 * minute)
			}
			f.expect("a", "+RegressionSuspected/pay")
			f.holdAlerts(2 * minute)
			f.expect("a", "-RegressionSuspected/pay")
		},
		"SuspicionEndsWithTheWatch": func(f *fixture) {
			f.holdAlerts(minute, suspected)
			f.locked(func() { f.watchEnded = true })
			f.holdAlerts(30 * time.Second)
			f.expect("a", "ordered:+RegressionSuspected/pay -RegressionSuspected/pay")
		},
		"OldPageHidesNoNewFailure": func(f *fixture) {
			f.holdAlerts(time.Hour, down)
			f.holdAlerts(minute, down, web)
			f.expect("a", "ordered:+NoHealthyInstances/pay +HighErrorRate/pay")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				pagesOnly := webhook("a")
				pagesOnly.Reasons = nil
				f.add("pages", pagesOnly)
				test(f)
			})
		})
	}
}

func TestWithOrigin_SaysHowManyServicesItOmits(t *testing.T) {
	a := Alert{Alert: condition.HostUnreachable.Raise("Lost."), Affected: make([]string, maxAffected+3)}
	if got := a.WithOrigin().Message; !strings.HasSuffix(got, ", and 3 more.") || a.Message != "Lost." {
		t.Errorf("message = %q", got)
	}
}
