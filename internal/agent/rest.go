package agent

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/view"
)

// getResolve handles GET /v1/resolve/SERVICE?wait=D.
func (a *Agent) getResolve(r *http.Request) (proto.Message, error) {
	q, err := parseQuery(r, "wait")
	wait, waitErr := parseWait(q)
	if err := cmp.Or(err, waitErr); err != nil {
		return nil, err
	}
	return a.Resolve(r.Context(), &fairleadv1.ResolveRequest{Service: r.PathValue("service"), Wait: wait})
}

// getPick handles GET /v1/pick/SERVICE.
func (a *Agent) getPick(r *http.Request) (proto.Message, error) {
	q, err := parseQuery(r, "wait", "exclude", "revision", "tag", "verified", "retry", "mtls")
	wait, waitErr := parseWait(q)
	retry, retryErr := parseBool(q, "retry")
	mtls, mtlsErr := parseBool(q, "mtls")
	if err := cmp.Or(err, waitErr, retryErr, mtlsErr); err != nil {
		return nil, err
	}
	return a.Pick(r.Context(), &fairleadv1.PickRequest{
		Service: r.PathValue("service"), Exclude: q["exclude"], Revision: q.Get("revision"),
		Tag: q.Get("tag"), Verified: q.Get("verified"), Wait: wait, Retry: retry, Mtls: mtls,
	})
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
func (a *Agent) postOutcomes(r *http.Request) (proto.Message, error) {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBodyBytes+1))
	switch {
	case err != nil:
		return nil, errcode.New(errcode.Invalid, "", "cannot read the report: %w", err)
	case len(body) > maxBodyBytes:
		return nil, errcode.New(errcode.Invalid, "split the report into smaller batches", "the report is longer than %d bytes", maxBodyBytes)
	}
	m := &fairleadv1.ReportRequest{}
	if err := protojson.Unmarshal(body, m); err != nil {
		return nil, errcode.New(errcode.Invalid, `send {"outcomes":[{"pick":"…","outcome":"good"}]}`, "invalid JSON in the request body: %w", err)
	}
	return a.Report(r.Context(), m)
}

// getStatus handles GET /v1/status.
func (a *Agent) getStatus(r *http.Request) (proto.Message, error) {
	return a.GetAgent(r.Context(), &fairleadv1.GetAgentRequest{})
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

// targetGroup is an element of a response to Prometheus's HTTP service discovery.
type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// getPrometheusTargets handles GET /v1/prometheus/SERVICE. Without a view it returns an error, so that
// Prometheus keeps the targets that it has.
func (a *Agent) getPrometheusTargets(w http.ResponseWriter, r *http.Request) {
	resolution, err := a.resolve(r.Context(), workloadFromContext(r.Context()), r.PathValue("service"), maxWait)
	a.countRequest("Prometheus", err)
	if err != nil {
		writeJSONError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(targetGroups(resolution.View)) // the client may have disconnected
}

var invalidInLabelName = regexp.MustCompile(`[^a-zA-Z0-9_]`)

// targetGroups returns one group for each address in v, which may be nil. It includes unhealthy
// instances, whose metrics matter most, but not activators, because a scrape would wake the service.
func targetGroups(v *view.Service) []targetGroup {
	groups := []targetGroup{}
	if v == nil {
		return groups
	}
	const prefix = "__meta_fairlead_"
	index := map[string]int{} // by address, which a restarted process shares with its predecessor
	for _, e := range v.Endpoints {
		if e.IsActivator() {
			continue
		}
		g := targetGroup{Targets: []string{e.Address}, Labels: map[string]string{
			prefix + "service": v.Name, prefix + "instance": e.ID, prefix + "revision": e.Revision, prefix + "region": e.Region,
			prefix + "zone": e.Zone, prefix + "health": string(e.Verdict), prefix + "in_rotation": strconv.FormatBool(e.InRotation()),
		}}
		if u, err := url.Parse(e.Address); err == nil && strings.Contains(e.Address, "://") {
			g.Targets[0], g.Labels["__scheme__"] = u.Host, u.Scheme
		}
		if e.MTLS {
			g.Labels["__scheme__"], g.Labels[prefix+"mtls"] = "https", "true"
		}
		for key, value := range v.Labels {
			g.Labels[prefix+"label_"+invalidInLabelName.ReplaceAllString(key, "_")] = value
		}
		if i, seen := index[g.Targets[0]]; !seen {
			index[g.Targets[0]], groups = len(groups), append(groups, g)
		} else if e.InRotation() {
			groups[i] = g
		}
	}
	return groups
}
