// Package rulestest is the one table of cases for everything that executes routing rules over HTTP.
package rulestest

import (
	"cmp"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// Set returns compiled rules for the service shop. Their back ends are shop, api and api's tag next. The caller
// attaches them, and serves each back end with a [Handler] whose name is shop, api or next.
func Set() *rules.Set {
	shop, api := []rules.Backend{{Service: "shop", Weight: 1}}, []rules.Backend{{Service: "api", Weight: 1}}
	next := []rules.Backend{{Service: "api", Tag: "next", Weight: 1}}
	prefix := func(path string) []rules.Match { return []rules.Match{{Path: path}} }
	header := func(name, value string) []rules.Header { return []rules.Header{{Name: name, Value: value}} }
	s := &rules.Set{Name: "httproute.shop", Rules: []rules.Rule{
		{Matches: prefix("/shop"), Backends: shop},
		{Name: "api", Matches: prefix("/api"), Backends: api},
		{Matches: []rules.Match{{Path: "/api/exact", PathType: rules.Exact}}, Backends: shop},
		{Matches: []rules.Match{{Path: "/api/[0-9]+", PathType: rules.Regexp}}, Backends: next},
		{Matches: []rules.Match{{Path: "/api", Method: http.MethodDelete}}, Backends: shop},
		{Matches: []rules.Match{{Path: "/api", Headers: []rules.Field{{Name: "version", Value: "next"}}}}, Backends: next},
		{Matches: []rules.Match{{Path: "/api", Query: []rules.Field{{Name: "from", Value: "sh.p", Regexp: true}}}}, Backends: shop},
		{Matches: prefix("/strip/"), Backends: api, Rewrite: &rules.Rewrite{Prefix: "/"}},
		{Matches: prefix("/old"), Backends: api, Rewrite: &rules.Rewrite{Prefix: "/new/", Host: "new.example.com"}},
		{Matches: prefix("/any"), Backends: api, Rewrite: &rules.Rewrite{Path: "/one"}},
		{Matches: prefix("/moved"), Redirect: &rules.Redirect{Status: 301, Scheme: "https", Rewrite: rules.Rewrite{Host: "www.example.com", Prefix: "/"}}},
		{Matches: prefix("/nowhere")},
		{Matches: prefix("/split"), Backends: []rules.Backend{{Service: "shop", Weight: 1}, {Service: "api"}, {Service: "api", Tag: "next", Weight: 1}}},
		{
			Matches:  prefix("/edit"),
			Backends: []rules.Backend{{Service: "api", Weight: 1, Edits: rules.Edits{Request: rules.HeaderEdit{Set: header("X-Backend", "api")}}}},
			Edits: rules.Edits{
				Request:  rules.HeaderEdit{Remove: []string{"x-remove"}, Set: header("x-set", "100%"), Add: header("x-add", "new")},
				Response: rules.HeaderEdit{Remove: []string{"echo-method"}, Set: header("cache-control", "no-store")},
			},
		},
		{Matches: prefix("/timeout"), Backends: api, Timeout: 50 * time.Millisecond},
		{Matches: prefix("/attempt"), Backends: api, AttemptTimeout: 50 * time.Millisecond},
		{Matches: prefix("/retry"), Backends: api, Retry: &rules.Retry{Attempts: 3, Codes: []int{409}, Backoff: time.Millisecond}},
	}}
	if err := s.Compile(); err != nil {
		panic(err)
	}
	return s
}

// Handler describes each request in Echo- headers. The query hang makes it wait for the client to give up, and
// fail=N makes it answer the first N requests with the same Test-Case header with 409.
func Handler(name string) http.Handler {
	var mu sync.Mutex
	seen := map[string]int{}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		for field, values := range r.Header {
			w.Header().Set("Echo-"+field, strings.Join(values, ","))
		}
		for field, value := range map[string]string{"Name": name, "Uri": r.RequestURI, "Host": r.Host, "Method": r.Method, "Body": string(body)} {
			w.Header().Set("Echo-"+field, value)
		}
		mu.Lock()
		seen[r.Header.Get("Test-Case")]++
		n := seen[r.Header.Get("Test-Case")]
		mu.Unlock()
		if failures, _ := strconv.Atoi(r.URL.Query().Get("fail")); n <= failures {
			w.WriteHeader(http.StatusConflict)
		} else if r.URL.Query().Has("hang") {
			<-r.Context().Done()
		}
	})
}

// Case is a request, and what its client must receive.
type Case struct {
	Request string // [METHOD ]URI
	Header  map[string]string
	// Status defaults to 200. Backends lists the names that answer, each of which must do so eventually.
	Status   int
	Backends string
	// Response has the expected fields. A back end must receive the request's URI, unless Echo-Uri says otherwise.
	Response map[string]string
}

type fields = map[string]string

// Cases describes how [Set] behaves.
var Cases = []Case{
	{Request: "/shop", Backends: "shop"},
	{Request: "/api", Backends: "api"},
	{Request: "/api/", Backends: "api"},
	{Request: "/api/x?y=1", Backends: "api"},
	{Request: "/apix", Status: 404},
	{Request: "/API", Status: 404},
	{Request: "/", Status: 404},
	{Request: "/api/exact", Backends: "shop"},
	{Request: "/api/exact/", Backends: "api"},
	{Request: "/api/42", Backends: "next"},
	{Request: "/api/42x", Backends: "api"},
	{Request: "DELETE /api/x", Header: fields{"Version": "next"}, Backends: "shop"},
	{Request: "/api/x?from=shop", Header: fields{"Version": "next"}, Backends: "next"},
	{Request: "/api/x?from=shop", Backends: "shop"},
	{Request: "/api/x?from=shops", Header: fields{"Version": "Next"}, Backends: "api"},

	{Request: "/shop/a//b", Backends: "shop"},
	{Request: "/shop/a%2Fb%20c", Backends: "shop"},
	{Request: "/shop/../api", Status: 400},
	{Request: "/shop/..%2fapi", Status: 400},
	{Request: "/shop/%2e%2e/api", Status: 400},
	{Request: "/shop/..;/api", Status: 400},
	{Request: "/shop/x%2fy/../../api", Status: 400},
	{Request: "/strip/../strip/x", Status: 400},

	{Request: "/strip", Backends: "api", Response: fields{"Echo-Uri": "/"}},
	{Request: "/strip/", Backends: "api", Response: fields{"Echo-Uri": "/"}},
	{Request: "/strip/x%2Fy?z", Backends: "api", Response: fields{"Echo-Uri": "/x%2Fy?z"}},
	{Request: "/stripx", Status: 404},
	{Request: "/old", Backends: "api", Response: fields{"Echo-Uri": "/new", "Echo-Host": "new.example.com"}},
	{Request: "/old/x/", Backends: "api", Response: fields{"Echo-Uri": "/new/x/"}},
	{Request: "/any/x?y", Backends: "api", Response: fields{"Echo-Uri": "/one?y"}},
	{Request: "/moved/x?y=1", Status: 301, Response: fields{"Location": "https://www.example.com/x?y=1"}},
	{Request: "/moved", Status: 301, Response: fields{"Location": "https://www.example.com/"}},
	{Request: "/nowhere", Status: 500},
	{Request: "/split", Backends: "shop next"},
	{
		Request: "/edit", Header: fields{"X-Remove": "old", "X_remove": "old", "X-Set": "old", "X-Add": "old"}, Backends: "api",
		Response: fields{
			"Echo-X-Remove": "", "Echo-X_remove": "", "Echo-X-Set": "100%", "Echo-X-Add": "old,new", "Echo-X-Backend": "api",
			"Echo-Method": "", "Cache-Control": "no-store",
		},
	},

	{Request: "/timeout?hang", Status: 504},
	{Request: "/attempt?hang", Status: 504},
	{Request: "POST /retry?fail=3", Backends: "api", Response: fields{"Echo-Body": "body"}},
	{Request: "/retry?fail=4", Status: 409, Backends: "api"},
	{Request: "/api?fail=1", Status: 409, Backends: "api"},
}

// Run sends each of the [Cases] to origin, which is SCHEME://AUTHORITY.
func Run(t *testing.T, transport http.RoundTripper, origin string) {
	for i, c := range Cases {
		t.Run(c.Request, func(t *testing.T) {
			missing := strings.Fields(c.Backends)
			for try := 0; try < 200 && (try == 0 || len(missing) > 0) && !t.Failed(); try++ {
				name := c.check(t, transport, origin, strconv.Itoa(i))
				missing = strings.Fields(strings.Replace(strings.Join(missing, " "), name, "", 1))
			}
			if len(missing) > 0 {
				t.Errorf("%s did not answer", missing)
			}
		})
	}
}

// check sends the request once, and returns the name of the back end that answered, if any.
func (c Case) check(t *testing.T, transport http.RoundTripper, origin, id string) string {
	method, uri, found := strings.Cut(c.Request, " ")
	body := "body"
	if !found {
		method, uri, body = http.MethodGet, c.Request, ""
	}
	req, err := http.NewRequestWithContext(t.Context(), method, origin+uri, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Test-Case", url.QueryEscape(t.Name())+id)
	for name, value := range c.Header {
		req.Header.Set(name, value)
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	name := resp.Header.Get("Echo-Name")
	if resp.StatusCode != cmp.Or(c.Status, http.StatusOK) || !strings.Contains(c.Backends, name) {
		t.Errorf("got %d from %q (%s), want %d from %q", resp.StatusCode, name, text, cmp.Or(c.Status, http.StatusOK), c.Backends)
	}
	if got := resp.Header.Get("Echo-Uri"); name != "" && got != cmp.Or(c.Response["Echo-Uri"], uri) {
		t.Errorf("the back end received %s", got)
	}
	for field, want := range c.Response {
		if got := resp.Header.Get(field); got != want {
			t.Errorf("%s is %q, want %q", field, got, want)
		}
	}
	return name
}
