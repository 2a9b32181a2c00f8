package api

import (
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// checkReach refuses to publish a copy of a service where the live one is closed. The file need not show that, since
// commands and routes can close it.
func (c *previewClaim) checkReach() error {
	for _, d := range c.req.GetDeploys() {
		isPublished := len(d.GetHostNames()) > 0 && !d.GetClusterLocal()
		if !isPublished || c.req.GetForce() {
			continue
		}
		live := c.record.LiveName(d.GetService())
		closed, err := c.closedPathsOf(live)
		if err != nil {
			return err
		}
		own, err := c.pathsOf(d.GetService())
		if err != nil {
			return err
		}
		for _, path := range closed {
			if !own.Closes(path) {
				return errNotIsolated("protect it with x-fairlead.paths, as in a second Compose file; or accept that, and add --yes",
					"%s would be open to everyone at %s, although %s is not", d.GetService(), path.Path, live)
			}
		}
	}
	return nil
}

// closedPathsOf returns the parts of a deployed service that not every client of a gateway may request. What a route
// protects counts as the whole service, because the route may rewrite its paths.
func (c *previewClaim) closedPathsOf(name string) (closed rules.Paths, _ error) {
	d, _, found, err := records.Get(c.ctx, c.Store, service.KindDesired, name)
	if err != nil || !found || d.Deleted {
		return nil, err
	}
	routes, err := c.routesProtecting(c.ctx, name)
	if err != nil {
		return nil, err
	}
	access, err := c.state.Access(c.ctx, name)
	if len(routes) > 0 || d.ClusterLocal || access.Visibility != routing.Public {
		return rules.Paths{{Path: "/"}}, err
	}
	return slices.DeleteFunc(slices.Clone(access.Paths), func(p rules.Path) bool { return !p.TurnsAway() }), err
}

// pathsOf returns the paths that one of the preview's services will have: those of the request, or else the stored ones.
func (c *previewClaim) pathsOf(name string) (rules.Paths, error) {
	declares := func(r *pb.Resource) bool { return r.GetName() == name && len(r.GetService().GetPaths()) > 0 }
	if i := slices.IndexFunc(c.req.GetResources(), declares); i >= 0 {
		return workloadpb.CompilePaths(c.req.GetResources()[i].GetService().GetPaths()).Entries, nil // staging them reports any problems
	}
	access, err := c.state.Access(c.ctx, name)
	return access.Paths, err
}
