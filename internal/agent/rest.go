package agent

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/view"
)

// getResolve handles GET /v1/resolve/SERVICE?wait=D.
func (a *Agent) getResolve(r *http.Request) (proto.Message, error) {
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, "", "cannot parse the query string: %w", err)
	}
	for name := range q {
		if name != "wait" {
			return nil, errcode.New(errcode.Invalid, "", "unknown query parameter %q", name)
		}
	}
	wait, err := time.ParseDuration(cmp.Or(q.Get("wait"), "0"))
	if err != nil || wait < 0 {
		return nil, errcode.New(errcode.Invalid, "use a duration such as 500ms; the wait is capped at 1s", "invalid value %q for wait", q.Get("wait"))
	}
	return a.Resolve(r.Context(), &fairleadv1.ResolveRequest{Service: r.PathValue("service"), Wait: durationpb.New(wait)})
}

// getStatus handles GET /v1/status.
func (a *Agent) getStatus(r *http.Request) (proto.Message, error) {
	return a.GetAgent(r.Context(), &fairleadv1.GetAgentRequest{})
}

// targetGroup is an element of a response to Prometheus's HTTP service discovery.
type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// getPrometheusTargets handles GET /v1/prometheus/SERVICE. Without a view it returns an error, so that
// Prometheus keeps the targets that it has.
func (a *Agent) getPrometheusTargets(w http.ResponseWriter, r *http.Request) {
	v, err := a.resolve(r.Context(), workloadFromContext(r.Context()), r.PathValue("service"), maxWait)
	a.countRequest("Prometheus", err)
	if err != nil {
		writeJSONError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(targetGroups(v)) // the client may have disconnected
}

var invalidInLabelName = regexp.MustCompile(`[^a-zA-Z0-9_]`)

// targetGroups returns one group for each address in v. It includes unhealthy instances,
// whose metrics matter most, but not activators, because a scrape would wake the service.
func targetGroups(v *view.Service) []targetGroup {
	groups := []targetGroup{}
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
