package proxy

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/view"
)

func TestReports_CountLookupsOfMissingServices(t *testing.T) {
	b := newTestbed(t, service("api", view.Attributes{}), service("hidden", view.Attributes{Callers: authz.Deny.Publish(nil)}))
	c := b.caller("web")
	// The last two are the failures. A search domain is not the resolver's last attempt, and printer is an outside name.
	for _, name := range []string{"api", "hidden", "printer", "old---api", "localhost", "missing.short.fairlead.internal", "missing", "missing.fairlead.internal"} {
		c.lookUp(name, dns.TypeAAAA)
		c.lookUp(name, dns.TypeA)
	}
	c.awaitReports("failed calls", 2, func(m *pb.ReportOutcomesRequest) (n uint32) {
		for _, u := range m.GetUnsent() {
			if n += u.GetUnroutable(); u.GetUnroutable() > 0 && u.GetService() != "missing" {
				t.Fatalf("the lookup of %s counts as a failed call", u.GetService())
			}
		}
		return n
	})
}

func TestReports_NameAnInstanceThatTheCallerAvoids(t *testing.T) {
	var requests atomic.Int32
	flaky := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1)%5 < 2 {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer flaky.Close()
	endpoints := []view.Endpoint{endpoint("api-1.0", flaky.Listener.Addr().String())}
	for _, id := range []string{"api-1.1", "api-1.2", "api-1.3", "api-1.4", "api-1.5"} {
		endpoints = append(endpoints, httpInstance(t, id))
	}
	b := newTestbed(t, service("api", view.Attributes{}, endpoints...))
	c := b.caller("web")
	transport := c.transport()
	defer transport.CloseIdleConnections()
	b.await("the instance that fails 40% is reported", func() bool {
		for range 20 {
			get(transport, "http://api/")
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.ContainsFunc(c.reports, func(m *pb.ReportOutcomesRequest) bool {
			return slices.ContainsFunc(m.GetLoads(), func(l *pb.RevisionLoad) bool {
				return l.GetAvoidedInstance() == "api-1.0" && l.GetRevision() == "api-1"
			})
		})
	})
}
