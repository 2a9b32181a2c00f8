package cli

import (
	"fmt"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// printAccess prints who can reach each of the set's services, as the control plane has decided it.
func (set manifestSet) printAccess(c *invocation, cl *client, resp *pb.ApplyResourcesResponse) {
	set.printDeployedAccess(c, resp)
	for _, r := range set.resources {
		if r.GetService() == nil || slices.ContainsFunc(set.services, func(s *manifestService) bool { return s.Name == r.GetName() }) {
			continue
		}
		if stored, err := c.getResource(cl, ref{serviceKind, r.GetName()}); err == nil { // the apply has succeeded
			fmt.Fprintf(c.env.Stderr, "%s: %s\n", r.GetName(), accessSummary(stored.GetServiceStatus().GetAccess()))
		}
	}
}

// printDeployedAccess is like printAccess for the services and pools that the set deploys. resp may be of a dry run.
func (set manifestSet) printDeployedAccess(c *invocation, resp *pb.ApplyResourcesResponse) {
	for i, d := range resp.GetDeploys() {
		s := set.services[i]
		fmt.Fprintf(c.env.Stderr, "%s: %s%s\n", s.Name, accessSummary(d.GetAccess()), set.keptRestriction(s))
	}
}

func accessSummary(access *pb.Condition) string { return sanitize(access.GetDetails()["summary"]) }

// keptRestriction says how to publish a service that stays cluster-local although its file does not ask for that.
func (set manifestSet) keptRestriction(s *manifestService) string {
	switch {
	case s.Visibility != service.Unstated || !s.request.GetClusterLocal():
		return ""
	case set.compose != nil:
		return ". It stays so until x-fairlead.public is true."
	}
	return ". It stays so until it has the label networking.knative.dev/visibility: public."
}
