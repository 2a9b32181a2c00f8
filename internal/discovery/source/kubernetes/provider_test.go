package kubernetes

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

type roundTripFunc func(*http.Request) (*http.Response, error)

// fakeAPI serves one object per page, and watches without events.
type fakeAPI struct {
	fault atomic.Pointer[roundTripFunc] // returns nil, nil for the requests that it does not affect
}

var fakeResources = map[string]struct {
	apiVersion, kind string
	objects          []string
}{
	"services":       {"v1", "ServiceList", []string{"service shop/web name=web"}},
	"endpointslices": {"discovery.k8s.io/v1", "EndpointSliceList", []string{"slice shop/web-1 endpoints=a", "slice shop/web-2 endpoints=b"}},
	"pods":           {"v1", "PodList", []string{"pod shop/a", "pod shop/b"}},
}

const fakeState = "web[a/0/8080 b/0/8080]"

func (f *fakeAPI) RoundTrip(req *http.Request) (*http.Response, error) {
	if fault := f.fault.Load(); fault != nil {
		if resp, err := (*fault)(req); resp != nil || err != nil {
			return resp, err
		}
	}
	if isWatch(req) {
		return idleWatch(req, kubeconfig.WatchDuration), nil
	}
	resource := fakeResources[path.Base(req.URL.Path)]
	page, _ := strconv.Atoi(req.URL.Query().Get("continue"))
	metadata := map[string]string{"resourceVersion": "1"}
	if page+1 < len(resource.objects) {
		metadata["continue"] = strconv.Itoa(page + 1)
	}
	body, err := json.Marshal(map[string]any{
		"apiVersion": resource.apiVersion, "kind": resource.kind, "metadata": metadata,
		"items": []runtime.Object{parseObject(resource.objects[page])},
	})
	return respond(http.StatusOK, string(body)), err
}

func isWatch(req *http.Request) bool { return req.URL.Query().Has("watch") }

func respond(status int, body string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(strings.NewReader(body))}
}

func idleWatch(req *http.Request, duration time.Duration) *http.Response {
	r, w := io.Pipe()
	time.AfterFunc(duration, func() { w.Close() })
	context.AfterFunc(req.Context(), func() { w.CloseWithError(req.Context().Err()) })
	resp := respond(http.StatusOK, "")
	resp.Body = r
	return resp
}

func startFake(t *testing.T) (*fakeAPI, *recorder) {
	api, r := &fakeAPI{}, newRecorder()
	p := &provider{
		loadConfig: func() (*rest.Config, error) { return &rest.Config{Host: "http://fake", Transport: api}, nil },
		namespaces: []string{""}, log: slog.New(slog.DiscardHandler),
	}
	go p.Run(t.Context(), r)
	advance(2 * kubeconfig.WatchDuration)
	if got := r.count(); r.String() != fakeState || got.replaces != 1 || got.failures != 0 || got.heartbeats < int(2*kubeconfig.WatchDuration/p.MaxLag()) {
		t.Fatalf("got %s after %+v", r, got)
	}
	return api, r
}

func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestRun_FaultsRemoveNothing(t *testing.T) {
	status := func(code int, affects func(*http.Request) bool) roundTripFunc {
		return func(req *http.Request) (*http.Response, error) {
			if affects != nil && !affects(req) {
				return nil, nil
			}
			return respond(code, ""), nil
		}
	}
	fail := func(err error) roundTripFunc { return func(*http.Request) (*http.Response, error) { return nil, err } }
	hang := func(req *http.Request) (*http.Response, error) {
		<-req.Context().Done()
		return nil, req.Context().Err()
	}
	const soon, nextWatch = pingInterval + kubeconfig.RequestTimeout, kubeconfig.WatchDuration + kubeconfig.RequestTimeout
	for name, tc := range map[string]struct {
		fault             roundTripFunc
		relist            bool
		want              remote.Reason
		detected, recover time.Duration
	}{
		"expired token":     {status(401, nil), false, remote.CredentialsInvalid, soon, maxRetryDelay},
		"no access to pods": {status(403, func(r *http.Request) bool { return strings.HasSuffix(r.URL.Path, "pods") }), false, remote.PermissionDenied, soon, maxRetryDelay},
		"no watch verb":     {status(403, isWatch), false, remote.PermissionDenied, nextWatch, maxRetryDelay},
		"throttled":         {status(429, nil), false, remote.Throttled, soon, maxRetryDelay},
		"throttled watches": {status(429, isWatch), false, remote.Throttled, nextWatch, maxRetryDelay},
		"second page fails": {status(500, func(r *http.Request) bool { return r.URL.Query().Has("continue") }), true, remote.Unreachable, time.Second, maxRetryDelay},
		"listing expires":   {status(410, func(r *http.Request) bool { return r.URL.Query().Has("continue") }), true, remote.Unreachable, soon, maxRetryDelay},
		"refused":           {fail(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}), false, remote.Unreachable, soon, maxReconnectDelay},
		"bad gateway":       {status(502, nil), false, remote.Unreachable, soon, maxReconnectDelay},
		"untrusted":         {fail(&tls.CertificateVerificationError{}), false, remote.Misconfigured, soon, maxRetryDelay},
		"hung":              {hang, false, remote.Unreachable, soon, kubeconfig.PageTimeout + maxRetryDelay},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api, r := startFake(t)
				api.fault.Store(&tc.fault)
				if tc.relist {
					r.relist <- struct{}{}
				}
				advance(tc.detected)
				want, before := fmt.Sprintf("%s :%s", fakeState, tc.want), r.count()
				if r.String() != want {
					t.Fatalf("got %s, want %s", r, want)
				}
				advance(5 * time.Minute)
				if after := r.count(); r.String() != want || after.heartbeats != before.heartbeats || after.replaces != 1 {
					t.Fatalf("the failure did not last: got %s after %+v", r, after)
				}
				api.fault.Store(nil)
				advance(tc.recover)
				if r.String() != fakeState || r.count().removals != 0 {
					t.Fatalf("got %s after %+v", r, r.count())
				}
			})
		})
	}
}

func TestRun_ListsAgain(t *testing.T) {
	for name, tc := range map[string]struct {
		watch    func(*http.Request) *http.Response // replaces one watch
		failures int
	}{
		"on request": {},
		"after the version expires": {watch: func(*http.Request) *http.Response {
			return respond(200, `{"type":"ERROR","object":{"apiVersion":"v1","kind":"Status","status":"Failure","reason":"Expired","code":410}}`)
		}},
		"after a watch stalls": {func(req *http.Request) *http.Response { return idleWatch(req, time.Hour) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api, r := startFake(t)
				var used atomic.Bool
				api.fault.Store(new(roundTripFunc(func(req *http.Request) (*http.Response, error) {
					if tc.watch == nil || !isWatch(req) || used.Swap(true) {
						return nil, nil
					}
					return tc.watch(req), nil
				})))
				if tc.watch == nil {
					r.relist <- struct{}{}
				}
				advance(3 * kubeconfig.WatchDuration)
				if got := r.count(); r.String() != fakeState || got.replaces != 2 || got.failures != tc.failures {
					t.Errorf("got %s after %+v", r, got)
				}
			})
		})
	}
}

// A listing is the most expensive request, so an overloaded API server must not get another.
func TestRun_ResumesThrottledWatches(t *testing.T) {
	const (
		event     = `{"type":"DELETED","object":{"apiVersion":"v1","kind":"Pod","metadata":{"name":"c","namespace":"shop","uid":"c","resourceVersion":"7"}}}`
		throttled = `{"apiVersion":"v1","kind":"Status","status":"Failure","reason":"TooManyRequests","code":429}`
	)
	synctest.Test(t, func(t *testing.T) {
		api, r := startFake(t)
		script := []*http.Response{respond(200, event+`{"type":"ERROR","object":`+throttled+`}`), respond(429, throttled), respond(429, throttled)}
		versions := make(chan string, 100)
		api.fault.Store(new(roundTripFunc(func(req *http.Request) (resp *http.Response, _ error) {
			if !isWatch(req) || path.Base(req.URL.Path) != "pods" {
				return nil, nil
			}
			versions <- req.URL.Query().Get("resourceVersion")
			if len(script) > 0 {
				resp, script = script[0], script[1:]
			}
			return resp, nil
		})))
		advance(2 * kubeconfig.WatchDuration)
		if got := r.count(); r.String() != fakeState || got.replaces != 1 || got.failures == 0 || len(versions) < 4 {
			t.Fatalf("got %s after %+v and %d watches", r, got, len(versions))
		}
		if got := fmt.Sprint(<-versions, ",", <-versions, ",", <-versions, ",", <-versions); got != "1,7,7,7" {
			t.Errorf("the watches began at the versions %s, want that of the listing and then that of the last event", got)
		}
	})
}

func TestNew_Validates(t *testing.T) {
	config := func(cluster string) string {
		return "current-context: c\ncontexts: [{name: c, context: {cluster: c}}]\nclusters: [{name: c, cluster: {" + cluster + "}}]"
	}
	valid := config("server: 'https://127.0.0.1:1'")
	for name, spec := range map[string]*pb.KubernetesSource{
		"valid":               {Kubeconfig: valid, Namespaces: []string{"shop"}, NameTemplate: "{name}-{namespace}"},
		"template lacks name": {Kubeconfig: valid, NameTemplate: "{namespace}"},
		"unknown placeholder": {Kubeconfig: valid, NameTemplate: "{name}-{cluster}"},
		"invalid namespace":   {Kubeconfig: valid, Namespaces: []string{"a/b"}},
		"unknown context":     {Kubeconfig: valid, Context: "other"},
		"invalid CA":          {Kubeconfig: config("server: 'https://127.0.0.1:1', certificate-authority-data: YWJj")},
	} {
		if _, err := New(spec, slog.New(slog.DiscardHandler)); (err == nil) != (name == "valid") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestLocation_IgnoresOnlyCredentials(t *testing.T) {
	location := func(port, token string, namespaces ...string) string {
		p, err := New(&pb.KubernetesSource{Namespaces: namespaces, Kubeconfig: "current-context: c\n" +
			"contexts: [{name: c, context: {cluster: c, user: u}}]\nusers: [{name: u, user: {token: " + token + "}}]\n" +
			"clusters: [{name: c, cluster: {server: 'https://127.0.0.1:" + port + "'}}]"}, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return p.(orchestrator.Located).Location()
	}
	if old := location("1", "old"); old != location("1", "new") || old == location("2", "old") || old == location("1", "old", "shop") {
		t.Errorf("the location %s must depend on the server and the namespaces, and not on the token", old)
	}
}
