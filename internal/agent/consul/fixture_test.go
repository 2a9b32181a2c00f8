package consul

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// fixture is a Server on a real hub. It plays the parts of the agent and the control plane, in virtual time.
// The token of workload W is "token-W".
type fixture struct {
	*Server
	t               *testing.T
	hub             *downstream.Hub
	views           viewwatch.Watch
	offline         atomic.Bool
	directoryDenied atomic.Bool
	remote          sync.Map // *view.Service by name, for the views that arrive only after a subscription
	counter         uint64
	directory       map[string]view.DirectoryEntry
	applied         map[string]uint64
}

func (f *fixture) Retain(name string) error {
	if v, found := f.remote.Load(name); found {
		time.AfterFunc(10*time.Millisecond, func() { f.views.Deliver(v.(*view.Service), viewdiff.Adds, nil) })
	}
	return nil
}

func (f *fixture) Release(string)  {}
func (f *fixture) ClientsChanged() {}

func (f *fixture) NewReporter(authz.Caller) func(*pb.ReportOutcomesRequest) { return nil }

func newFixture(t *testing.T, views ...view.Service) *fixture {
	f := &fixture{t: t, directory: map[string]view.DirectoryEntry{}, applied: map[string]uint64{}}
	f.hub = downstream.New(downstream.Config{
		Views: &f.views, Upstream: f,
		Status: func(name string) (s viewclient.ViewStatus, _ time.Duration, _ bool) {
			if name == view.DirectoryName && f.directoryDenied.Load() {
				s.RejectReason = "denied"
			}
			return s, 2500 * time.Millisecond, !f.offline.Load()
		},
	})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { f.hub.Run(t.Context()) })
	f.restart()
	for _, v := range views {
		f.publish(v)
	}
	return f
}

// restart replaces the server with one that remembers nothing.
func (f *fixture) restart() {
	s := New(Config{
		Hub: f.hub, Node: "n1",
		Authenticate: func(token string) (downstream.Identity, error) {
			workload, ok := strings.CutPrefix(token, "token-")
			if !ok && token != "" {
				return downstream.Identity{}, errcode.New(errcode.Unauthenticated, "", "unknown token")
			}
			return downstream.Identity{Caller: authz.Caller{Role: "agent", Name: "n1", Workload: cmp.Or(workload, "anonymous")}, Anonymous: !ok}, nil
		},
		Registration: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, IdentityFrom(r.Context()).Workload) }),
	})
	var wg sync.WaitGroup
	f.t.Cleanup(wg.Wait)
	wg.Go(func() { s.Run(f.t.Context()) })
	f.Server = s
}

func (f *fixture) versioned(v view.Service) *view.Service {
	f.counter++
	v.Version = view.Version{Incarnation: "i", Epoch: 1, Counter: f.counter}
	return &v
}

// publish sends a view and then the directory, and returns the counter of the view's version.
func (f *fixture) publish(v view.Service) uint64 {
	next := f.versioned(v)
	f.views.Deliver(next, viewdiff.Adds, nil)
	f.list(v)
	return next.Version.Counter
}

// list updates a service's entry in the directory.
func (f *fixture) list(v view.Service) {
	if f.directory[v.Name] = (view.DirectoryEntry{Name: v.Name, Tags: v.ConsulTags, Callers: v.Callers}); v.Deleted {
		delete(f.directory, v.Name)
	}
	d := view.Service{Name: view.DirectoryName, Empty: true, Attributes: view.Attributes{Callers: []string{"agent/*"}}}
	for _, e := range f.directory {
		d.Directory = append(d.Directory, e)
	}
	slices.SortFunc(d.Directory, func(a, b view.DirectoryEntry) int { return cmp.Compare(a.Name, b.Name) })
	f.views.Deliver(f.versioned(d), viewdiff.Adds, nil)
	synctest.Wait()
}

// acked returns the counter of the service's last acknowledged version.
func (f *fixture) acked(service string) uint64 {
	for _, client := range f.hub.TakeUpdates(false, "i") {
		for _, row := range client.GetViews() {
			f.applied[row.GetService()] = row.GetCounter()
		}
	}
	return f.applied[service]
}

type response struct{ *httptest.ResponseRecorder }

// send makes a request from a loopback address. headers alternates between names and values.
func (f *fixture) send(method, path string, headers ...string) response {
	r, w := httptest.NewRequestWithContext(f.t.Context(), method, "/v1/"+path, nil), httptest.NewRecorder()
	r.RemoteAddr = "127.0.0.1:1"
	for pair := range slices.Chunk(headers, 2) {
		if r.Header.Set(pair[0], pair[1]); pair[0] == "Remote" {
			r.RemoteAddr = pair[1]
		}
	}
	f.ServeHTTP(w, r)
	return response{w}
}

func (f *fixture) get(path string, headers ...string) response {
	return f.send(http.MethodGet, path, headers...)
}

// watch starts a blocking query for a change in the current answer. path must have a query string.
func (f *fixture) watch(path string) <-chan response {
	path += fmt.Sprint("&index=", f.get(path).index())
	done := make(chan response, 1)
	go func() { done <- f.get(path) }()
	synctest.Wait()
	return done
}

func (r response) index() uint64 {
	index, _ := strconv.ParseUint(r.Header().Get("X-Consul-Index"), 10, 64)
	return index
}

// summary returns the status of an error, or else the port, status and weight of each health entry, the ID and
// status of each check, or the body.
func (r response) summary() string {
	if r.Code != http.StatusOK {
		return strconv.Itoa(r.Code)
	}
	var elements []struct {
		ServiceID, Status string
		Service           service
		Checks            []check
	}
	if json.Unmarshal(r.Body.Bytes(), &elements) != nil || len(elements) == 0 {
		return r.Body.String()
	}
	var parts []string
	for _, e := range elements {
		if e.Checks == nil {
			parts = append(parts, strings.TrimSpace(e.ServiceID+" "+e.Status))
		} else {
			parts = append(parts, fmt.Sprint(e.Service.Port, " ", e.Checks[0].Status, " ", e.Service.Weights.Passing))
		}
	}
	return strings.Join(parts, ", ")
}

// serviceOf returns a view with n healthy endpoints, whose IDs and ports count from 1.
func serviceOf(name string, n int, edits ...func(*view.Service)) view.Service {
	v := view.Service{Name: name}
	for i := 1; i <= n; i++ {
		v.Endpoints = append(v.Endpoints, view.Endpoint{
			ID: strconv.Itoa(i), Revision: fmt.Sprint("r", i), Address: fmt.Sprint("10.0.0.1:", i), Weight: view.FullWeight, Verdict: view.Eligible,
		})
	}
	for _, edit := range edits {
		edit(&v)
	}
	return v
}

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
