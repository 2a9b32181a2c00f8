package canary

import "github.com/fairlead-platform/fairlead/internal/model/outcome"

// Collector sums a relay's reports by service, revision and group. The zero value is empty. It is not
// safe for concurrent use.
type Collector struct {
	services map[string]map[Group]map[string]*sample // the innermost key is the revision
}

// maxRelayGroups limits the workloads per service and batch. Further ones are omitted rather than merged,
// because a workload that appeared under two names could confirm its own reports.
const maxRelayGroups = 2 * maxGroups

// Add records a group's requests to a revision. An empty group does not count.
func (c *Collector) Add(service, revision string, g Group, counts Counts) {
	all := c.services[service]
	if g == "" || counts.empty() || all[g] == nil && len(all) >= maxRelayGroups && g != Gateways {
		return
	}
	if all == nil {
		if c.services == nil {
			c.services = map[string]map[Group]map[string]*sample{}
		}
		all = map[Group]map[string]*sample{}
		c.services[service] = all
	}
	if all[g] == nil {
		all[g] = map[string]*sample{}
	}
	if all[g][revision] == nil {
		all[g][revision] = &sample{}
	}
	all[g][revision].add(counts)
}

// Flush returns the sums since the last call.
func (c *Collector) Flush() (out []outcome.RevisionSample) {
	for service, all := range c.services {
		for g, revisions := range all {
			for revision, s := range revisions {
				out = append(out, outcome.RevisionSample{
					Service: service, Revision: revision, Group: string(g),
					Requests: s.requests, Errors: s.errors, ClientErrors: s.clientErrors, Latency: s.histogram(),
				})
			}
		}
	}
	clear(c.services)
	return out
}
