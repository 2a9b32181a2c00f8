package agent

import (
	"encoding/json"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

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
