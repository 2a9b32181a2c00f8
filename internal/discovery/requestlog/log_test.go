package requestlog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

type anyService struct{}

func (anyService) Describe(string) *outcome.ServiceInfo { return &outcome.ServiceInfo{} }

func startLog(t *testing.T) (_ *Log, stop func()) {
	l := &Log{Services: anyService{}}
	_, stop = leadertest.Start(t, memory.Open(memory.Options{}), l)
	return l, stop
}

func report(l *Log, caller, pattern string, status uint32, count uint64) {
	l.Add(authz.ParseCaller(caller), []*pb.RequestReport{{Service: "web", Rows: []*pb.RequestRow{{
		Method: "GET", Pattern: pattern, Status: status, Failed: status >= 500, Count: count,
		Examples: []*pb.RequestExample{{EndUnixMicros: time.Now().UnixMicro()}},
	}}}})
}

func summary(t *testing.T, l *Log) *pb.GetRequestSummaryResponse {
	t.Helper()
	recent, err := l.Recent("web")
	if err != nil {
		t.Fatal(err)
	}
	return recent.Summary()
}

func TestLog_SumsTheLastMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := startLog(t)
		report(l, "gateway/gw", "/rare", 503, 1)
		for range 100 {
			time.Sleep(time.Second)
			report(l, "gateway/gw", "/", 200, 8)
			report(l, "service/shop", "/pay", 500, 2)
		}
		got := summary(t, l)
		if rates := got.GetTotal().GetRates(); rates.GetRequestsPerSecond() < 9.7 || rates.GetRequestsPerSecond() > 10.3 || got.GetWindow().AsDuration() > time.Minute {
			t.Errorf("10 requests a second are %v, in %v", rates, got.GetWindow())
		}
		if paths, callers := got.GetPaths(), got.GetCallers(); len(paths) != 2 || paths[0].GetPattern() != "/pay" || callers[0].GetCaller() != "service/shop" {
			t.Errorf("what fails is not first: %v, %v", paths, callers)
		}
		if f := got.GetFailures(); len(f) != maxFailuresOfKind+1 || f[len(f)-1].GetPattern() != "/rare" || !f[0].GetAt().AsTime().Equal(time.Now()) {
			t.Errorf("the failures are %v, want the latest of /pay and then /rare", f)
		}
		if taken := l.TakeFailures()["web"]; len(taken) != 2 || taken[0].Count != 200 || len(l.TakeFailures()) != 0 {
			t.Errorf("took %+v", taken)
		}
		time.Sleep(time.Minute)
		if got := summary(t, l); got.GetTotal().GetRequests() != 0 || len(got.GetFailures()) == 0 {
			t.Errorf("after an idle minute: %v", got)
		}
	})
}

func TestLog_StaysBoundedAndSaysWhatItOmits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := startLog(t)
		const n = 20_000
		for i := range n {
			name := strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(i))
			report(l, "caller/"+name, "/"+name, 500, 1)
		}
		if recent, _ := l.Recent("web"); len(recent.Sums) > 2*maxKinds+1 || len(recent.Failures) > maxFailures {
			t.Errorf("the log has %d rows and %d failures", len(recent.Sums), len(recent.Failures))
		}
		got := summary(t, l)
		for _, groups := range [][]*pb.RequestGroup{got.GetPaths(), got.GetCallers()} {
			if rest := groups[len(groups)-1]; len(groups) != maxGroups+1 || !rest.GetOthers() || rest.GetFailed() != n-maxGroups {
				t.Errorf("%d groups, and the last is %v", len(groups), rest)
			}
		}
	})
}

func TestTap_SumsForASlowReaderAndEndsWithTheTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, stop := startLog(t)
		report(l, "gateway/gw", "/earlier", 200, 1)
		tap, err := l.Tap("web")
		if err != nil {
			t.Fatal(err)
		}
		defer tap.Close()
		for range 1000 {
			report(l, "gateway/gw", "/", 200, 3)
		}
		if rows, err := tap.Next(t.Context()); err != nil || len(rows) != 1 || rows[0].Count != 3000 || len(rows[0].Examples) != maxTapExamples {
			t.Errorf("got %d rows, %v", len(rows), err)
		}
		stop()
		if _, err := tap.Next(t.Context()); !errors.Is(err, leader.ErrNotLeading) {
			t.Errorf("after the term: %v", err)
		}
	})
}

func TestFilter(t *testing.T) {
	kinds := map[string]requests.Kind{
		"home":    {Caller: "gateway/gw", Method: "GET", Pattern: "/", Result: requests.Result{Status: 200}},
		"order":   {Caller: "service/shop", Method: "POST", Pattern: "/orders/*/items", Result: requests.Result{Status: 503, Failed: true, Revision: "r2"}},
		"missing": {Caller: "agent/vm/cron", Method: "GET", Pattern: "/orders-old", Result: requests.Result{Status: 404}},
		"rescued": {Method: "GET", Pattern: "/cart", Result: requests.Result{Status: 200, Revision: "r1", RescuedFrom: "r2"}},
		"grpc":    {Method: "POST", Pattern: "/a.Cart/Add", Result: requests.Result{Status: 200, GRPCCode: 14, Failed: true}},
	}
	for _, c := range []struct {
		filter *pb.RequestFilter
		want   string
	}{
		{&pb.RequestFilter{Path: "/"}, "grpc home missing order rescued"},
		{&pb.RequestFilter{Statuses: []string{"5XX"}}, "grpc order"},
		{&pb.RequestFilter{Statuses: []string{"200", "4xx"}}, "home missing rescued"},
		{&pb.RequestFilter{Statuses: []string{"failed"}}, "grpc order rescued"},
		{&pb.RequestFilter{Statuses: []string{"unavailable"}}, "grpc"},
		{&pb.RequestFilter{Path: "/orders"}, "order"},
		{&pb.RequestFilter{Path: "/orders/1234/", Method: "post"}, "order"},
		{&pb.RequestFilter{Revision: "r2"}, "order rescued"},
		{&pb.RequestFilter{Caller: "cron"}, "missing"},
		{&pb.RequestFilter{Caller: "service/shop"}, "order"},
	} {
		f, err := ParseFilter(c.filter)
		var got []string
		for name, k := range kinds {
			if f.selects(k) {
				got = append(got, name)
			}
		}
		if slices.Sort(got); err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("%v selects %v, %v; want %s", c.filter, got, err, c.want)
		}
	}
	for _, bad := range []*pb.RequestFilter{{Statuses: []string{"6xx"}}, {Statuses: []string{""}}, {Statuses: []string{"42"}}, {Method: "GTE"}, {Path: "orders"}, {Path: "/?a=b"}} {
		if _, err := ParseFilter(bad); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%v: %v", bad, err)
		}
	}
}
