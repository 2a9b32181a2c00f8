package gateway_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func respondWith(text string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) })
}

func TestRouting_NoTableReturns503(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	resp, body := r.get("hello.localhost", "/")
	wantResponse(t, resp, body, 503, "no-table", "no route table: none was received from the control plane and no cached copy could be read")
}

func TestRouting_UnknownHostGetsAdviceButNoOtherName(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.tables.publish(1, route("neighbor", 1))
	for host, advice := range map[string]string{"nobody.example": "`fairlead get`", "127.0.0.1": "curl -H 'Host: NAME.localhost' " + r.url + "/"} {
		resp, body := r.get(host, "/")
		wantResponse(t, resp, body, 404, "unknown-host", fmt.Sprintf("%q", host), advice)
		if strings.Contains(body, "neighbor") {
			t.Errorf("the response names another service: %s", body)
		}
	}
}

func TestRouting_NoTrafficAndDeletedServices(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.tables.publish(1, routing.Route{Service: "quiet"}, routing.Route{Service: "old", Deleted: true, Hosts: []string{"www.old.example"}})
	resp, body := r.get("quiet.localhost", "/")
	wantResponse(t, resp, body, 503, "no-traffic", "service quiet does not route traffic")
	for _, host := range []string{"old.localhost", "www.old.example"} {
		resp, body = r.get(host, "/")
		wantResponse(t, resp, body, 404, "deleted", "service old was deleted")
	}
}

func TestRouting_ByHostNameAndTag(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("one"))}, 4)
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00002", Address: r.backend(respondWith("two"))}, 4)
	ro := route("hello", 1)
	ro.Hosts = []string{"www.example.com"}
	ro.Splits = append(ro.Splits, routing.Split{Revision: "hello-00002", Group: "hello-00002", Allowed: []string{"hello-00002"}, Tag: "next"})
	r.tables.publish(1, ro)
	h.synced()
	for host, want := range map[string]string{
		"hello.localhost": "one", "www.example.com": "one", "WWW.Example.COM.:80": "one",
		"next---hello.localhost": "two", "NEXT---www.example.com": "two",
	} {
		if resp, body := r.get(host, "/"); resp.StatusCode != 200 || body != want {
			t.Errorf("%s: response = %d %q, want %q", host, resp.StatusCode, body, want)
		}
	}
	resp, body := r.get("other---hello.localhost", "/")
	wantResponse(t, resp, body, 404, "unknown-host")
}

// A recreated service reuses revision names, so leftover instances differ only by revision UID.
func TestRouting_ExcludesOtherRevisionUID(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	ro := route("hello", 1)
	ro.Splits[0].RevisionUIDs = []string{"new"}
	h.offer(instance{ID: "a", Service: "hello", Revision: "hello-00001", RevisionUID: "old", Address: r.backend(respondWith("old"))}, 100)
	h.offer(instance{ID: "c", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("no UID"))}, 100)
	h.offer(instance{ID: "b", Service: "hello", Revision: "hello-00001", RevisionUID: "new", Address: r.backend(respondWith("new"))}, 1)
	r.tables.publish(1, ro)
	h.synced()
	for range 20 {
		if resp, body := r.get("hello.localhost", "/"); resp.StatusCode != 200 || body != "new" {
			t.Fatalf("response = %d %q, want 200 new", resp.StatusCode, body)
		}
	}
	ro.Splits[0].RevisionUIDs = nil // the revision record is unreadable
	r.tables.publish(2, ro)
	h.exited("b")
	h.exited("c")
	h.synced()
	if resp, body := r.get("hello.localhost", "/"); resp.StatusCode != 200 || body != "old" {
		t.Errorf("table without UIDs: response = %d %q, want 200 old", resp.StatusCode, body)
	}
}

func TestRouting_SplitsByPercentage(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	ro := routing.Route{Service: "hello"}
	for i, p := range []int{80, 20} {
		rev := revision("hello", i+1)
		h.offer(instance{ID: rev + "-a", Service: "hello", Revision: rev, Address: r.backend(respondWith(rev))}, 4)
		ro.Splits = append(ro.Splits, routing.Split{Revision: rev, Percent: p, Group: rev, Allowed: []string{rev}})
	}
	r.tables.publish(1, ro)
	h.synced()
	n := map[string]int{}
	for range 1000 {
		_, body := r.get("hello.localhost", "/")
		n[body]++
	}
	if n["hello-00002"] < 120 || n["hello-00002"] > 280 || n["hello-00001"]+n["hello-00002"] != 1000 {
		t.Errorf("responses = %v, want an 80/20 split of 1,000", n)
	}
}
