package consul

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

func TestHealth(t *testing.T) {
	split := func(first, second int) func(*view.Service) {
		return func(v *view.Service) {
			v.Shares = []view.Share{{Percent: first, Revisions: []string{"r1"}}, {Percent: second, Revisions: []string{"r2"}}}
			v.Tags = []view.Tag{{Name: "next", Revisions: []string{"r2"}}}
		}
	}
	second := func(edit func(*view.Endpoint)) func(*view.Service) {
		return func(v *view.Service) { edit(&v.Endpoints[1]) }
	}
	tagged := func(v *view.Service) {
		v.ConsulTags, v.Endpoints[1].Metadata = []string{"All"}, view.Metadata{Tags: []string{"own"}}.Encode()
	}
	const both, onlyFirst = "1 passing 256, 2 passing 256", "1 passing 256, 2 critical 1"
	for name, test := range map[string]struct {
		edit        func(*view.Service)
		query, want string
	}{
		"weights":           {split(80, 20), "passing", "1 passing 256, 2 passing 64"},
		"no share":          {split(100, 0), "passing=false", onlyFirst},
		"no share, passing": {split(100, 0), "passing=1", "1 passing 256"},
		"traffic tag":       {split(100, 0), "passing&tag=next", "2 passing 256"},
		"tags":              {tagged, "tag=aLL&tag=own", "2 passing 256"},
		"unknown tag":       {tagged, "tag=other", "[]"},
		"empty parameters":  {tagged, "tag=&dc=&filter=&ns=default&stale&near=_agent", both},
		"ejected":           {second(func(e *view.Endpoint) { e.Weight, e.Verdict = 0, view.Ineligible }), "", onlyFirst},
		"guarded":           {second(func(e *view.Endpoint) { e.Verdict = view.Ineligible }), "passing", both},
		"capped":            {second(func(e *view.Endpoint) { e.Capped = true }), "", onlyFirst},
		"mutual TLS":        {second(func(e *view.Endpoint) { e.MTLS = true }), "", onlyFirst},
		"HTTPS":             {second(func(e *view.Endpoint) { e.Address = "https://10.0.0.1" }), "", "1 passing 256, 443 critical 1"},
		"activator":         {second(func(e *view.Endpoint) { e.ID = view.ActivatorPrefix + "r" }), "", "1 passing 256"},
		"same address":      {second(func(e *view.Endpoint) { e.Address, e.Weight = "10.0.0.1:1", 0 }), "", "1 passing 256"},
		"deleted":           {func(v *view.Service) { v.Deleted, v.Endpoints = true, nil }, "", "[]"},
		"failover": {func(v *view.Service) {
			standby := *v
			v.Standby, v.Endpoints = &standby, []view.Endpoint{{ID: view.ActivatorPrefix + "g", Address: "10.0.0.9:80", Weight: 1000}}
		}, "", both},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if got := newFixture(t, serviceOf("web", 2, test.edit)).get("health/service/Web?" + test.query).summary(); got != test.want {
					t.Errorf("got %s, want %s", got, test.want)
				}
			})
		})
	}
}

func TestMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := view.Metadata{Name: "web-a", Node: "vm", Tags: []string{"x", "y"}, Labels: map[string]string{"k": "own"}, Ports: map[string]int{"admin": 9}}
		f := newFixture(t, serviceOf("web", 2, func(v *view.Service) {
			v.Labels, v.ConsulTags = map[string]string{"k": "shared", "team": "t"}, []string{"y"}
			v.Ports = []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 81}}
			v.Shares = []view.Share{{Percent: 100, Source: "vms", Revisions: []string{"r1", "r2"}}}
			v.Endpoints[0].Metadata, v.Endpoints[1].Metadata = m.Encode(), m.Encode()
		}))
		var entries []healthEntry
		if err := json.Unmarshal(f.get("health/service/web").Body.Bytes(), &entries); err != nil || len(entries) != 2 {
			t.Fatal(entries, err)
		}
		older, s := entries[0].Service, entries[1].Service
		meta := map[string]string{"k": "own", "team": "t", "fairlead_revision": "r2", "fairlead_source": "vms", "port_http": "2", "port_admin": "9"}
		if older.ID != "1" || s.ID != "web-a" || entries[1].Node.Node != "vm" || !slices.Equal(s.Tags, []string{"y", "x"}) ||
			!maps.Equal(s.Meta, meta) || s.TaggedAddresses["admin"] != (address{"10.0.0.1", 9}) ||
			!slices.Equal(s.Ports, []namedPort{{"http", 2, true}, {"admin", 9, false}}) {
			t.Errorf("got %+v", entries)
		}
	})
}

func TestRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t,
			serviceOf("web", 2, func(v *view.Service) { v.ConsulTags, v.Endpoints[1].Weight = []string{"a"}, 0 }),
			serviceOf("private", 1, func(v *view.Service) { v.Callers, v.Endpoints[0].ID = []string{"agent/n1/shop"}, "p" }))
		const all = `{"private":[],"web":["a"]}`
		for _, test := range []struct{ request, want string }{
			{"GET catalog/services", `{"web":["a"]}`},
			{"GET catalog/services?token=token-shop", all},
			{"GET catalog/services X-Consul-Token:token-shop", all},
			{"GET catalog/services Authorization:Bearer token-shop", all},
			{"GET catalog/services?token=token-other", `{"web":["a"]}`},
			{"GET catalog/services?token=wrong", "403"},
			{"GET catalog/service/web?dc=DC1", "1, 2"},
			{"GET catalog/datacenters", `["dc1"]`},
			{"GET health/checks/web", "1 passing, 2 critical"},
			{"GET health/state/critical", "2 critical"},
			{"GET health/state/warning", "[]"},
			{"GET health/state/passing", "1 passing"},
			{"GET health/state/passing?token=token-shop", "p passing, 1 passing"},
			{"GET health/service/private", "403"},
			{"GET health/service/private?token=token-other", "403"},
			{"GET health/service/private?token=token-shop", "1 passing 256"},
			{"GET health/service/absent", "[]"},

			{"GET health/service/_directory", "400"},
			{"GET health/service/web?dc=dc2", "400"},
			{"GET health/service/web?filter=Service.Port==1", "400"},
			{"GET health/service/web?node-meta=a:b", "400"},
			{"GET health/service/web?index=x", "400"},
			{"GET health/service/web?wait=5", "400"},
			{"GET health/service/web?passing=maybe", "400"},
			{"GET health/service/web?stale&consistent", "400"},
			{"GET health/state/bad", "400"},
			{"GET health/connect/web", "501"},
			{"GET kv/key", "501"},
			{"PUT catalog/register", "501"},

			{"PUT agent/service/register", "anonymous"},
			{"PUT agent/service/register Remote:192.0.2.1:1", "403"},
			{"PUT agent/service/register Origin:http://example.com", "403"},
			{"PUT agent/service/register?token=token-shop Remote:192.0.2.1:1", "shop"},
		} {
			parts := append(strings.SplitN(test.request, " ", 3), "A:b")
			if got := f.send(parts[0], parts[1], strings.SplitN(parts[2], ":", 2)...).summary(); got != test.want {
				t.Errorf("%s: got %s, want %s", test.request, got, test.want)
			}
		}
	})
}

func TestBlocking_EndsOnlyWhenTheAnswerChanges(t *testing.T) {
	ejected := func(v *view.Service) { v.Endpoints[1].Weight = 0 }
	changes := map[string]view.Service{
		"other":      serviceOf("other", 3),
		"new":        serviceOf("new", 1),
		"irrelevant": serviceOf("web", 2, ejected, func(v *view.Service) { v.Owner, v.Endpoints[0].Verdict = "team", view.Unknown }),
		"critical":   serviceOf("web", 1),
		"recovery":   serviceOf("web", 2),
	}
	for path, wakes := range map[string]string{
		"health/service/web?passing": "recovery",
		"health/service/web?":        "critical recovery",
		"health/service/new?":        "new",
		"health/state/any?":          "other new critical recovery",
		"catalog/services?":          "new",
	} {
		for name, v := range changes {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, serviceOf("web", 2, ejected), serviceOf("other", 1))
				before, done := f.get(path), f.watch(path+"&wait=9m")
				sleep(4 * downstream.UnknownIdleTimeout)
				f.publish(v)
				want := slices.Contains(strings.Fields(wakes), name)
				if woke := len(done) > 0; woke != want {
					t.Errorf("%s after the change %q: returned = %t, want %t", path, name, woke, want)
				}
				after := <-done
				if before.index() == 0 || after.index() < before.index() || (after.index() > before.index()) != want ||
					(after.Body.String() != before.Body.String()) != want {
					t.Errorf("%s after the change %q: %d %s became %d %s", path, name, before.index(), before.Body, after.index(), after.Body)
				}
			})
		}
	}
}

func TestBlocking_ChecksShowAChangeThatWasUndone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, serviceOf("web", 1))
		before := f.get("health/state/any")
		f.publish(serviceOf("web", 2))
		f.get("health/service/web") // the client now has the second instance
		f.publish(serviceOf("web", 1))
		after := f.get(fmt.Sprint("health/state/any?index=", before.index()))
		if after.index() <= before.index() || after.Body.String() == before.Body.String() || after.summary() != before.summary() {
			t.Errorf("%d %s became %d %s", before.index(), before.Body, after.index(), after.Body)
		}
	})
}

func TestBlocking_IndexOfAnotherProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, serviceOf("web", 1))
		last := f.get("health/service/web").index()
		sleep(time.Millisecond)
		f.restart()
		for index, delay := range map[uint64]time.Duration{last: 0, 2 * last: time.Second} {
			start := time.Now()
			if got := f.get(fmt.Sprint("health/service/web?index=", index)).index(); got <= last || time.Since(start) != delay {
				t.Errorf("index %d: got %d after %s, want more than %d after %s", index, got, time.Since(start), last, delay)
			}
		}
	})
}

func TestMissingView_IsNotAnEmptyList(t *testing.T) {
	for name, test := range map[string]struct {
		prepare           func(*fixture)
		service, services string
	}{
		"outage":          {func(f *fixture) { f.publish(serviceOf("a", 1)); f.offline.Store(true) }, "503", `{"a":[]}`},
		"nothing cached":  {func(f *fixture) { f.offline.Store(true) }, "503", "503"},
		"new leader":      {func(*fixture) {}, "503", "503"},
		"delayed view":    {func(f *fixture) { f.list(serviceOf("web", 1)) }, "503", `{"web":[]}`},
		"caller identity": {func(f *fixture) { f.directoryDenied.Store(true) }, "[]", "403"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				test.prepare(f)
				if got := f.get("health/service/web").summary(); got != test.service {
					t.Errorf("the service: got %s, want %s", got, test.service)
				}
				if got := f.get("catalog/services").summary(); got != test.services {
					t.Errorf("the list of services: got %s, want %s", got, test.services)
				}
			})
		})
	}
}

func TestOutage_AnswersFromTheCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, serviceOf("web", 1))
		absent := f.watch("health/service/new?wait=10m")
		f.offline.Store(true)
		sleep(5 * time.Minute)
		r := f.get("health/service/web")
		if h := r.Header(); r.summary() != "1 passing 256" || h.Get("X-Consul-KnownLeader") != "false" || h.Get("X-Consul-LastContact") != "2500" {
			t.Errorf("got %s with %v", r.summary(), h)
		}
		if code := f.get("health/service/web?consistent").Code; code != http.StatusServiceUnavailable {
			t.Errorf("a consistent query got status %d", code)
		}
		f.offline.Store(false)
		f.publish(serviceOf("new", 1))
		if got := (<-absent).summary(); got != "1 passing 256" {
			t.Errorf("the query that blocked during the outage got %s", got)
		}
	})
}

func TestAllChecks_LoadsMoreServicesThanOneBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const services = 2*downstream.MaxUnresolved + 1
		f := newFixture(t)
		for i := range services {
			v := serviceOf(fmt.Sprint("s", i), 1)
			f.remote.Store(v.Name, f.versioned(v))
			f.list(v)
		}
		if got := strings.Count(f.get("health/state/any").summary(), "passing"); got != services {
			t.Errorf("got %d checks, want %d", got, services)
		}
	})
}

func TestPlannedStop_WaitsForConsulClients(t *testing.T) {
	if pollLifetime >= routing.AckGracePeriod+acks.PollerGrace {
		t.Errorf("the leader waits %s, which is too short for answers that last %s", routing.AckGracePeriod+acks.PollerGrace, pollLifetime)
	}
	for sincePoll, delay := range map[time.Duration]time.Duration{time.Second: pollLifetime - time.Second, time.Minute: watchDelay} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, serviceOf("web", 2))
			done := f.watch("health/service/web?passing")
			sleep(sincePoll)
			version := f.publish(serviceOf("web", 1))
			if len(done) == 0 {
				t.Error("the watcher was not told at once")
			}
			f.get("health/service/web") // answers from the new view do not extend the delay
			if sleep(delay - time.Millisecond); f.acked("web") == version {
				t.Errorf("%s after a poll: acknowledged before %s", sincePoll, delay)
			}
			if sleep(time.Millisecond); f.acked("web") != version {
				t.Errorf("%s after a poll: not acknowledged after %s", sincePoll, delay)
			}
		})
	}
}

func TestDefaultDeny_ConsulAPIConcealsServices(t *testing.T) {
	// ask returns the responses and their delays, with or without a service that the client may not call.
	ask := func(exists, offline bool, token string) (text string) {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, serviceOf("open", 1))
			if exists {
				f.publish(serviceOf("secret", 1, func(v *view.Service) { v.Callers = authz.Deny.Publish([]string{"agent/n1/shop"}) }))
				if got := f.get("health/service/secret?token=token-shop").summary(); got != "1 passing 256" {
					t.Errorf("the allowed workload got %s", got)
				}
			}
			f.offline.Store(offline)
			for _, path := range []string{"health/service/secret", "catalog/service/secret", "catalog/services", "catalog/nodes", "health/state/any"} {
				start := time.Now()
				r := f.get(path + "?token=" + token)
				text += fmt.Sprintln(r.Code, r.Body, time.Since(start))
			}
		})
		return text
	}
	for _, offline := range []bool{false, true} {
		for _, token := range []string{"", "token-other"} {
			if forbidden, unknown := ask(true, offline, token), ask(false, offline, token); forbidden != unknown {
				t.Errorf("offline = %t, token %q: a forbidden name gives\n%sand an unknown one\n%s", offline, token, forbidden, unknown)
			}
		}
	}
}
