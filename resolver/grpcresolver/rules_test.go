package grpcresolver_test

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

// echo starts an instance that returns its name and the metadata "value" in trailers. The metadata "do" makes it hang,
// or do so or fail on every other call.
func echo(t *testing.T, name string) view.Endpoint {
	var calls atomic.Int32
	e := start(t, name, func(ctx context.Context) error {
		md, _ := metadata.FromIncomingContext(ctx)
		_ = grpc.SetTrailer(ctx, metadata.Pairs("name", name, "value", strings.Join(md["value"], ",")))
		switch do := cmp.Or(md["do"]...); {
		case do == "hang", do == "hang-once" && calls.Add(1)%2 == 1:
			<-ctx.Done()
			return status.FromContextError(ctx.Err()).Err()
		case do == "fail", do == "fail-once" && calls.Add(1)%2 == 1:
			return unavailable(ctx)
		}
		return nil
	}).endpoint
	e.Revision = name
	return e
}

// newRulesFixture serves payments with the given sets. Their back ends are payments, api and api's tag next.
func newRulesFixture(t *testing.T, intercept bool, sets []*rules.Set, options ...grpc.DialOption) *fixture {
	w := &fixture{t: t, server: resolvertest.New(t)}
	w.server.Publish(view.Service{Name: "payments", Endpoints: []view.Endpoint{echo(t, "payments")}, Attributes: view.Attributes{Rules: rules.Encode(sets...)}})
	w.server.Publish(view.Service{Name: "api", Endpoints: []view.Endpoint{echo(t, "api"), echo(t, "next")}, Attributes: view.Attributes{
		Shares: []view.Share{{Percent: 100, Revisions: []string{"api"}}, {Revisions: []string{"next"}}},
		Tags:   []view.Tag{{Name: "next", Revisions: []string{"next"}}},
	}})
	w.r = w.server.Open(t, "payments")
	if err := w.r.Await(t.Context(), "payments"); err != nil {
		t.Fatal(err)
	}
	if options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials())); intercept {
		options = append(options, grpcresolver.DialOptions(w.r)...)
	} else {
		options = append(options, grpcresolver.Option(w.r))
	}
	conn, err := grpc.NewClient("fairlead:///payments", options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	w.client = grpc_health_v1.NewHealthClient(conn)
	return w
}

// describe makes a call with pairs of metadata. It returns "INSTANCE VALUE", or the code of an error.
func (w *fixture) describe(pairs ...string) string {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(w.t.Context(), pairs...), waitTimeout)
	defer cancel()
	var trailer metadata.MD
	if _, err := w.client.Check(ctx, &grpc_health_v1.HealthCheckRequest{}, grpc.Trailer(&trailer)); ctx.Err() != nil {
		return "hung"
	} else if err != nil {
		return status.Code(err).String()
	}
	return strings.TrimSpace(cmp.Or(trailer["name"]...) + " " + cmp.Or(trailer["value"]...))
}

// awaitReport waits until the control plane has a report that names the rule.
func (w *fixture) awaitReport(rule string) {
	w.t.Helper()
	for end := time.Now().Add(waitTimeout); !strings.Contains(cmp.Or(w.server.NackReasons("payments")...), rule); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			w.t.Fatalf("%s was not reported: %q", rule, w.server.NackReasons("payments"))
		}
	}
}

var (
	toAPI  = []rules.Backend{{Service: "api", Weight: 1}}
	toNext = []rules.Backend{{Service: "api", Tag: "next", Weight: 1}}
)

func TestRules(t *testing.T) {
	value := []rules.Header{{Name: "Value", Value: "new"}}
	request := func(e rules.HeaderEdit) rules.Rule {
		return rules.Rule{Backends: toAPI, Edits: rules.Edits{Request: e}}
	}
	matching := func(m rules.Match) rules.Rule { return rules.Rule{Backends: toAPI, Matches: []rules.Match{m}} }
	const short = 200 * time.Millisecond
	for name, c := range map[string]struct {
		rule     rules.Rule
		metadata string
		// want lists the results with DialOptions. If plain is set, it is the result with Option, which reports the rule.
		want, plain string
		reported    bool
	}{
		"service":        {rule: matching(rules.Match{Path: "/grpc.health.v1.Health"}), want: "api"},
		"method":         {rule: matching(rules.Match{Path: "/grpc.health.v1.Health/Check", PathType: rules.Exact}), want: "api"},
		"other method":   {rule: matching(rules.Match{Path: "/grpc.health.v1.Health/List", PathType: rules.Exact}), want: "Unimplemented"},
		"metadata":       {rule: matching(rules.Match{Headers: []rules.Field{{Name: "value", Value: "x"}}}), metadata: "value x", want: "api x"},
		"other metadata": {rule: matching(rules.Match{Headers: []rules.Field{{Name: "value", Value: "x"}}}), metadata: "value y", want: "Unimplemented"},
		"user agent":     {rule: matching(rules.Match{Headers: []rules.Field{{Name: "User-Agent", Value: "x"}}}), want: "Unimplemented", reported: true},
		"tag":            {rule: rules.Rule{Backends: toNext}, want: "next"},
		"weights":        {rule: rules.Rule{Backends: []rules.Backend{toNext[0], {Service: "api"}, {Service: "payments", Weight: 1}}}, want: "next|payments"},
		"no back end":    {want: "Unavailable"},
		"add":            {rule: request(rules.HeaderEdit{Add: value}), metadata: "value old", want: "api old,new"},
		"set absent":     {rule: request(rules.HeaderEdit{Set: value}), want: "api new", plain: "api new"},
		"set":            {rule: request(rules.HeaderEdit{Set: value}), metadata: "value old", want: "api new", plain: "Unavailable"},
		"remove":         {rule: request(rules.HeaderEdit{Remove: []string{"value"}}), metadata: "value old", want: "api", plain: "Unavailable"},
		"response":       {rule: rules.Rule{Backends: toAPI, Edits: rules.Edits{Response: rules.HeaderEdit{Add: value}}}, want: "api", reported: true},
		"rewrite":        {rule: rules.Rule{Backends: toAPI, Rewrite: &rules.Rewrite{Path: "/a/b"}}, want: "Unavailable", reported: true},
		"redirect":       {rule: rules.Rule{Redirect: &rules.Redirect{Status: 302}}, want: "Unavailable", reported: true},
		"timeout":        {rule: rules.Rule{Backends: toAPI, Timeout: short}, metadata: "do hang", want: "DeadlineExceeded", plain: "-"},
		"retry":          {rule: rules.Rule{Backends: toAPI, Retry: &rules.Retry{Attempts: 1}}, metadata: "do fail-once", want: "api", plain: "-"},
		"retries fail":   {rule: rules.Rule{Backends: toAPI, Retry: &rules.Retry{Attempts: 2}}, metadata: "do fail", want: "Unavailable", plain: "-"},
		"attempt timeout": {
			rule:     rules.Rule{Backends: toAPI, AttemptTimeout: short, Retry: &rules.Retry{Attempts: 20}},
			metadata: "do hang-once", want: "api", plain: "-",
		},
	} {
		if c.rule.Name = "tested"; c.rule.Matches == nil {
			c.rule.Matches = []rules.Match{{}}
		}
		for mode, intercept := range map[string]bool{"DialOptions": true, "Option": false} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				w := newRulesFixture(t, intercept, []*rules.Set{{Name: "grpcroute.payments", Rules: []rules.Rule{c.rule}}})
				want, pairs, reported := c.want, strings.Fields(c.metadata), c.reported
				if !intercept && c.plain != "" {
					if want, reported = c.plain, true; want == "-" {
						want, pairs = "api", nil
					}
				}
				all := strings.Split(want, "|")
				for missing, try := slices.Clone(all), 0; len(missing) > 0; try++ {
					got := w.describe(pairs...)
					if missing = slices.DeleteFunc(missing, func(s string) bool { return s == got }); !slices.Contains(all, got) || try == 1000 {
						t.Fatalf("call %d got %q, want %q", try, got, want)
					}
				}
				if reported {
					w.awaitReport("rule tested of grpcroute.payments")
				} else if got, _ := w.r.Resolve("payments"); got.NackReason != "" {
					t.Errorf("reported %q", got.NackReason)
				}
			})
		}
	}
}

func TestRules_MatchTheAuthority(t *testing.T) {
	sets := []*rules.Set{
		{Name: "grpcroute.any", Rules: []rules.Rule{{Matches: []rules.Match{{}}, Backends: toAPI}}},
		{Name: "grpcroute.host", Hosts: []string{"next.example.com"}, Rules: []rules.Rule{{Matches: []rules.Match{{}}, Backends: toNext}}},
	}
	for _, intercept := range []bool{true, false} {
		if got := newRulesFixture(t, intercept, sets, grpc.WithAuthority("Next.example.com:443")).describe(); got != "next" {
			t.Errorf("got %q", got)
		}
	}
}

func TestRules_ConnectionToATagServesOnlyItsRule(t *testing.T) {
	w := newRulesFixture(t, false, []*rules.Set{{Name: "grpcroute.payments", Rules: []rules.Rule{
		{Matches: []rules.Match{{}}, Backends: toAPI},
		{Matches: []rules.Match{{Headers: []rules.Field{{Name: "to", Value: "next"}}}}, Backends: toNext},
	}}})
	if tagged, other := w.describe("to", "next"), w.describe(); tagged != "next" || other != "api" {
		t.Errorf("the calls reached %q and %q", tagged, other)
	}
}

func TestRules_StreamIsRoutedAndItsRetriesReportedUntilTheRulesChange(t *testing.T) {
	w := newRulesFixture(t, true, []*rules.Set{{Name: "httproute.payments", Rules: []rules.Rule{
		{Matches: []rules.Match{{}}, Backends: toAPI, Timeout: time.Minute, Retry: &rules.Retry{Attempts: 1}},
	}}})
	stream, err := w.client.Watch(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); status.Code(err) != codes.Unimplemented { // the instances do not implement Watch
		t.Fatal(err)
	}
	w.wantOutcomes(map[string]string{"api": "1/0/0"})
	w.awaitReport("rule 0 of httproute.payments")
	w.server.Set("payments", echo(t, "direct"))
	for end := time.Now().Add(waitTimeout); len(w.server.NackReasons("payments")) > 0 || w.describe() != "direct"; {
		if time.Now().After(end) {
			t.Fatalf("the rules are still in use: %q", w.server.NackReasons("payments"))
		}
	}
}

func TestRules_HeaderAffinity(t *testing.T) {
	sets := []*rules.Set{{Name: "grpcroute.payments", Rules: []rules.Rule{{
		Matches: []rules.Match{{}}, Affinity: &rules.Affinity{Header: "user"},
		Backends: []rules.Backend{{Service: "pool", Weight: 3}, toAPI[0]},
	}}}}
	chosen, used := map[string]string{}, map[string]bool{}
	for _, intercept := range []bool{true, false} { // each starts without connections
		w := newRulesFixture(t, intercept, sets)
		w.server.Set("pool", echo(t, "a"), echo(t, "b"), dead(t).endpoint)
		for i := range 80 {
			user := strconv.Itoa(i % 40)
			got := w.describe("user", user)
			if chosen[user], used[got] = cmp.Or(chosen[user], got), true; got != chosen[user] {
				t.Errorf("user %s moved from %s to %s", user, chosen[user], got)
			}
		}
	}
	if got := slices.Sorted(maps.Keys(used)); !slices.Equal(got, []string{"a", "api", "b"}) {
		t.Errorf("the results are %v", got)
	}
}

func TestRules_TokenOfAStandbyInstanceMovesTheSession(t *testing.T) {
	user := &rules.Affinity{Header: "user"}
	w := newRulesFixture(t, true, []*rules.Set{{Name: "grpcroute.payments", Rules: []rules.Rule{{
		Matches: []rules.Match{{}}, Affinity: user, Backends: []rules.Backend{{Service: "pool", Weight: 1}},
	}}}})
	old := echo(t, "old")
	w.server.Publish(view.Service{Name: "pool", Endpoints: []view.Endpoint{echo(t, "new"), old}, Attributes: view.Attributes{
		Shares: []view.Share{{Percent: 100, Revisions: []string{"new"}}, {Revisions: []string{"old"}, SessionsOnly: true}},
	}})
	issued, session := http.Header{}, rules.FindSession(nil, user, "pool", "")
	session.Renew(issued, rules.InstanceToken(old.ID), false)
	if got := w.describe("user", issued.Get("user")); got != "new" {
		t.Errorf("got %q, want new", got)
	}
}
