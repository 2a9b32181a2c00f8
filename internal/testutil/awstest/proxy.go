package awstest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
)

const formType = "application/x-www-form-urlencoded"

// Call is a request to an AWS API.
type Call struct {
	Action string // the IAM action, such as "ecs:ListTasks"
	Body   string
}

// Form returns the parameters of a call that uses the query protocol.
func (c Call) Form() url.Values {
	form, _ := url.ParseQuery(c.Body)
	return form
}

// Interceptor either responds to a call and returns true, or returns false to pass the call on.
type Interceptor func(w http.ResponseWriter, r *http.Request, call Call) bool

// Proxy records calls to AWS APIs and intercepts some of them. It is safe for concurrent use.
type Proxy struct {
	next http.Handler

	mu    sync.Mutex
	calls []Call
	rules []*rule
}

type rule struct {
	pattern   string
	intercept Interceptor
}

// NewProxy returns a proxy for next. If next is nil, calls that are not intercepted fail.
func NewProxy(next http.Handler) *Proxy { return &Proxy{next: next} }

// Intercept applies f to the calls that match pattern until remove is called. A pattern is an action,
// or a prefix followed by "*", such as "ecs:*". The newest interceptor runs first.
func (p *Proxy) Intercept(pattern string, f Interceptor) (remove func()) {
	added := &rule{pattern, f}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rules = slices.Insert(p.rules, 0, added)
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.rules = slices.DeleteFunc(p.rules, func(r *rule) bool { return r == added })
	}
}

// Fail rejects the calls that match pattern with an AWS error code until remove is called.
func (p *Proxy) Fail(pattern, code string) (remove func()) {
	return p.Intercept(pattern, func(w http.ResponseWriter, r *http.Request, _ Call) bool {
		WriteError(w, r, code, "injected fault")
		return true
	})
}

// Throttle rejects the calls that match pattern as exceeding the rate limit.
func (p *Proxy) Throttle(pattern string) (remove func()) { return p.Fail(pattern, "Throttling") }

// Deny rejects the calls that match pattern as not permitted.
func (p *Proxy) Deny(pattern string) (remove func()) { return p.Fail(pattern, "AccessDenied") }

// Calls returns the calls so far that match pattern, including intercepted ones.
func (p *Proxy) Calls(pattern string) []Call {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.calls), func(c Call) bool { return !matches(pattern, c.Action) })
}

func matches(pattern, action string) bool {
	prefix, wildcard := strings.CutSuffix(pattern, "*")
	return action == pattern || wildcard && strings.HasPrefix(action, prefix)
}

func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	if r.Header.Get("Smithy-Protocol") == "rpc-v2-cbor" {
		serveCBOR(w, r, body, p)
		return
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	call := Call{Action: signingService(r) + ":" + operation(r, body), Body: string(body)}
	p.mu.Lock()
	p.calls = append(p.calls, call)
	rules := slices.Clone(p.rules)
	p.mu.Unlock()
	for _, rule := range rules {
		if matches(rule.pattern, call.Action) && rule.intercept(w, r, call) {
			return
		}
	}
	if p.next == nil {
		WriteError(w, r, "InvalidAction", call.Action+" is not implemented")
		return
	}
	p.next.ServeHTTP(w, r)
}

// InMemoryConfig returns a configuration whose clients call the proxy without a network, so that they
// can run in a synctest bubble.
func (p *Proxy) InMemoryConfig() aws.Config {
	cfg := config("http://aws.invalid", "test", "test")
	cfg.HTTPClient = inMemoryClient{p}
	return cfg
}

type inMemoryClient struct{ handler http.Handler }

func (c inMemoryClient) Do(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r.Body = http.NoBody
	}
	w := httptest.NewRecorder()
	c.handler.ServeHTTP(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

// signingService returns the service in the credential scope, KEY/DATE/REGION/SERVICE/aws4_request.
func signingService(r *http.Request) string {
	scope := strings.Split(r.Header.Get("Authorization")+r.URL.Query().Get("X-Amz-Credential"), "/")
	if len(scope) < 5 {
		return ""
	}
	return scope[3]
}

// operation returns the name of the request's operation, or "METHOD PATH" for an unknown REST call.
func operation(r *http.Request, body []byte) string {
	if _, name, ok := strings.Cut(r.Header.Get("X-Amz-Target"), "."); ok {
		return name
	}
	form := r.URL.Query()
	if strings.HasPrefix(r.Header.Get("Content-Type"), formType) {
		form, _ = url.ParseQuery(string(body) + "&" + r.URL.RawQuery)
	}
	switch path := r.URL.Path; {
	case form.Has("Action"):
		return form.Get("Action")
	case signingService(r) != "route53":
	case strings.Contains(path, "/rrset") && r.Method == http.MethodPost:
		return "ChangeResourceRecordSets"
	case strings.Contains(path, "/rrset"):
		return "ListResourceRecordSets"
	case strings.Contains(path, "/change/"):
		return "GetChange"
	case strings.Contains(path, "/hostedzone/") && r.Method == http.MethodGet:
		return "GetHostedZone"
	}
	return r.Method + " " + r.URL.Path
}

// WriteError responds with a client error in the request's protocol.
func WriteError(w http.ResponseWriter, r *http.Request, code, message string) {
	writeError(w, r, http.StatusBadRequest, code, message)
}

func writeError(w http.ResponseWriter, r *http.Request, status int, code, message string) {
	if r.Header.Get("X-Amz-Target") != "" {
		w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(map[string]string{"__type": code, "message": message})
		return
	}
	format := "<ErrorResponse>%s</ErrorResponse>"
	switch signingService(r) {
	case "ec2":
		format = "<Response><Errors>%s</Errors></Response>"
	case "s3":
		format = "%s"
	}
	w.Header().Set("Content-Type", "text/xml")
	w.WriteHeader(status)
	fmt.Fprintf(w, format, "<Error><Code>"+code+"</Code><Message>"+html.EscapeString(message)+"</Message></Error>")
}
