package agent

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// getResolve handles GET /v1/resolve/SERVICE?wait=D.
func (a *Agent) getResolve(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "wait")
	m := &fairleadv1.ResolveRequest{Service: r.PathValue("service")}
	if err == nil {
		m.Wait, err = parseWait(q)
	}
	if err != nil {
		a.reply(w, "Resolve", nil, err)
		return
	}
	resp, err := a.Resolve(r.Context(), m)
	a.reply(w, "Resolve", resp, err)
}

// getPick handles GET /v1/pick/SERVICE.
func (a *Agent) getPick(w http.ResponseWriter, r *http.Request) {
	q, err := parseQuery(r, "wait", "exclude", "revision", "tag", "verified", "retry", "mtls")
	m := &fairleadv1.PickRequest{Service: r.PathValue("service"), Exclude: q["exclude"], Revision: q.Get("revision"), Tag: q.Get("tag"), Verified: q.Get("verified")}
	if err == nil {
		m.Wait, err = parseWait(q)
	}
	if err == nil {
		m.Retry, err = parseBool(q, "retry")
	}
	if err == nil {
		m.Mtls, err = parseBool(q, "mtls")
	}
	if err != nil {
		a.reply(w, "Pick", nil, err)
		return
	}
	resp, err := a.Pick(r.Context(), m)
	a.reply(w, "Pick", resp, err)
}

// parseBool returns the value of a query parameter, which is false if it is omitted.
func parseBool(q url.Values, name string) (bool, error) {
	value, err := strconv.ParseBool(cmp.Or(q.Get(name), "false"))
	if err != nil {
		return false, errcode.New(errcode.Invalid, "use "+name+"=true or "+name+"=false", "invalid value %q for %s", q.Get(name), name)
	}
	return value, nil
}

// postOutcomes handles POST /v1/outcomes, whose body is a JSON ReportRequest.
func (a *Agent) postOutcomes(w http.ResponseWriter, r *http.Request) {
	m := &fairleadv1.ReportRequest{}
	body, err := readLimitedBody(r)
	if err == nil {
		if err = protojson.Unmarshal(body, m); err != nil {
			err = errcode.New(errcode.Invalid, `send {"outcomes":[{"pick":"…","outcome":"good"}]}`, "invalid JSON in the request body: %w", err)
		}
	}
	if err != nil {
		a.reply(w, "Report", nil, err)
		return
	}
	resp, err := a.Report(r.Context(), m)
	a.reply(w, "Report", resp, err)
}

// getStatus handles GET /v1/status.
func (a *Agent) getStatus(w http.ResponseWriter, r *http.Request) {
	resp, err := a.GetAgent(r.Context(), &fairleadv1.GetAgentRequest{})
	a.reply(w, "GetAgent", resp, err)
}

// parseQuery parses the query string and rejects unknown parameters.
func parseQuery(r *http.Request, allowedParams ...string) (url.Values, error) {
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, "", "cannot parse the query string: %w", err)
	}
	for name := range q {
		if !slices.Contains(allowedParams, name) {
			return nil, errcode.New(errcode.Invalid, "", "unknown query parameter %q", name)
		}
	}
	return q, nil
}

// parseWait returns the wait parameter, or nil if it is absent.
func parseWait(q url.Values) (*durationpb.Duration, error) {
	text := q.Get("wait")
	if text == "" {
		return nil, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return nil, errcode.New(errcode.Invalid, "use a duration such as 500ms; the wait is capped at 1s", "invalid value %q for wait", text)
	}
	return durationpb.New(d), nil
}
