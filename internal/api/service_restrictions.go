package api

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
)

// A manifest replaces a policy or an exposure as a whole, and an empty list of callers allows all of them. This file
// stops a change of settings from opening a service by what it omits.

// keepRestrictions returns to a manifest's settings the restrictions that they omit, or refuses the change.
func (h *serviceSettings) keepRestrictions(ctx context.Context, c *settingsChange) error {
	if c.Old.GetPolicy().GetMtls() && !c.New.GetPolicy().GetMtls() && undoesCommand(c) {
		return errcode.New(errcode.Invalid, "add policy.mtls to the manifest, or add --force",
			"this would turn off the mutual TLS of %s, which a command has changed since the last apply", c.Name).WithReason(resource.ReasonRestrictionRemoved)
	}
	if undoesCommand(c) && dropsPathRestriction(c.Old, c.New) {
		return errcode.New(errcode.Invalid, "add the path to the manifest, or add --force",
			"this would end the restriction of a path of %s, which a command has changed since the last apply", c.Name).WithReason(resource.ReasonRestrictionRemoved)
	}
	if c.Opens {
		return nil
	}
	if err := checkStaysPrivate(c); err != nil {
		return err
	}
	keeps := c.Merge && !c.Exact
	if e := c.New.GetExposure(); keeps && e != nil {
		e.ClusterLocal = e.ClusterLocal || c.Old.GetExposure().GetClusterLocal()
	}
	callers := c.Old.GetPolicy().GetAllowedCallers()
	if len(callers) == 0 || len(c.New.GetPolicy().GetAllowedCallers()) > 0 {
		return nil
	}
	s, ix, err := h.state.AccessRecords(ctx, c.Name)
	if err != nil || !ix.OpensWithoutCallers(s) {
		return err
	}
	switch {
	case keeps:
		c.New.Policy = cmp.Or(c.New.Policy, &pb.ServicePolicy{})
		c.New.Policy.AllowedCallers = callers
	case !c.Force:
		return errcode.New(errcode.Invalid, "to allow every caller, set policy.allowedCallers='*', or add --force",
			"without a list of allowed callers, %s would no longer restrict them", c.Name).WithReason(resource.ReasonRestrictionRemoved)
	}
	return nil
}

// checkStaysPrivate refuses an exact apply that would publish a service although its manifest does not ask for that.
func checkStaysPrivate(c *settingsChange) error {
	wasHidden := c.Old.GetExposure().GetClusterLocal()
	if c.Exact && wasHidden && !c.New.GetExposure().GetClusterLocal() && !c.Force {
		return errcode.New(errcode.Invalid, "add exposure.clusterLocal to the manifest, or add --force",
			"%s would no longer be cluster-local", c.Name).WithReason(resource.ReasonRestrictionRemoved)
	}
	return nil
}

// undoesCommand reports whether c applies a manifest over a command's change, and the user has not confirmed that.
func undoesCommand[S proto.Message](c *resource.Change[S]) bool {
	return c.Merge && c.Edited && !c.Force
}
