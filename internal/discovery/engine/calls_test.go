package engine

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

func wantCalls(t *testing.T, calls []outcome.RecentCalls, want ...string) {
	t.Helper()
	var got []string
	for _, c := range calls {
		got = append(got, fmt.Sprintf("%s %s %.0f %.0f %d", c.Caller, c.Service, c.Requests, c.Errors, c.Denied))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCalls_ComeFromEveryKindOfClient(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		p := policy.DefaultPolicy()
		p.AllowedCallers = []string{"service/web", "agent/*"}
		r.setPolicy(p)
		time.Sleep(3500 * time.Millisecond)
		rows := []outcome.Observation{{Instance: "i1", OK: 4}, {Instance: "unknown", OK: 9}, {Instance: "i2", OK: 4}}
		job := l.NewClientReceiver("service/job")
		job.Submit(outcome.Report{Sequence: 1, Rows: rows, Unsent: []outcome.Unsent{{Service: "s", Unroutable: 500, Denied: 3}, {Service: "absent", Denied: 1}}})
		anonymous := l.NewClientReceiver("agent/m/anonymous")
		anonymous.Submit(outcome.Report{Sequence: 1, Unsent: []outcome.Unsent{{Service: "s", Denied: 1}}})
		web, gateway := l.NewClientReceiver("service/web"), l.NewClientReceiver("gateway/g")
		proxyless, relay := l.NewClientReceiver("agent/m/web"), l.NewRelayReceiver()
		for n := range uint64(45) {
			for range 2 { // the second batch is a duplicate
				web.Submit(outcome.Report{Sequence: n + 1, Rows: rows, Unsent: []outcome.Unsent{{Service: "s", Unroutable: 2}}})
				gateway.submit(n+1, rows)
				job.submit(n+2, rows)
				proxyless.submit(n+1, nil, outcome.Load{Service: "s", Revision: "s-00001", OK: 5, Failed: 1})
				relay.submit(2*n+1, "absent", outcome.ServiceReport{Calls: []outcome.Calls{{Caller: authz.ParseCaller("service/web"), Requests: 1}}})
				relay.submit(2*n+2, "s", outcome.ServiceReport{Calls: []outcome.Calls{{Caller: authz.ParseCaller("service/web"), Requests: 10, Errors: 1}}})
			}
			time.Sleep(time.Second)
		}
		synctest.Wait()
		incoming, _ := l.Calls("s")
		wantCalls(t, incoming, "agent/m/anonymous s 0 0 1", "agent/m/web s 6 1 0", "gateway/g s 8 0 0", "service/job s 0 0 3", "service/web s 20 3 0")
		_, outgoing := l.Calls("web")
		wantCalls(t, outgoing, "service/web s 20 3 0")

		time.Sleep(time.Minute)
		_, outgoing = l.Calls("job")
		wantCalls(t, outgoing, "service/job s 0 0 3")
		p.AllowedCallers = append(p.AllowedCallers, "service/job")
		r.setPolicy(p)
		time.Sleep(3 * time.Second)
		incoming, _ = l.Calls("s")
		wantCalls(t, incoming, "agent/m/anonymous s 0 0 1")
	})
}

func TestCalls_OnlyRegistrantsSpeakForAService(t *testing.T) {
	for registrant, want := range map[string]string{"agent/vm": "agent/vm/m s 0 0 0", "caller/m": "caller/m s 0 0 0"} {
		withFixture(t, func(r *fixture) {
			r.hosts.run(1)
			l := r.startLeader()
			defer l.stop()
			time.Sleep(3 * time.Second)
			if _, err := l.Register(t.Context(), lease.Registration{Service: "m", Address: "10.0.0.1:80", Registrant: "spiffe://fairlead/" + registrant}); err != nil {
				r.t.Fatal(err)
			}
			time.Sleep(3 * time.Second)
			for _, id := range []string{"agent/vm/m", "agent/vm/other", "agent/evil/m", "caller/m", "gateway/m"} {
				l.NewClientReceiver(id).submit(1, []outcome.Observation{{Instance: "i1", OK: 1}})
			}
			_, outgoing := l.Calls("m")
			wantCalls(t, outgoing, want)
		})
	}
}
