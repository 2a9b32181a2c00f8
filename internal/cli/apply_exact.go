package cli

import (
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// This file applies --exact to the settings of workloads. The control plane applies it to everything else.

var errExactCompose = errcode.New(errcode.Invalid, "export the application with `fairlead get --all`, and apply that",
	"--exact needs manifests, because a Compose file cannot state every setting")

// takeOver makes s replace the settings of the deployed service, which may be nil, that it would otherwise keep.
func (set *manifestSet) takeOver(s *manifestService, deployed *pb.GetServiceResponse, regionRequiresMTLS bool) {
	s.StateDefaults()
	// An unfinished deploy may have added a restriction, or may not have ended one yet.
	lifted := slices.Concat(
		s.LiftRestrictions(deployed.GetService(), regionRequiresMTLS),
		s.LiftRestrictions(deployed.GetLastSuccessful(), regionRequiresMTLS),
	)
	for _, restriction := range slices.Compact(slices.Sorted(slices.Values(lifted))) {
		set.lifted = append(set.lifted, "the "+restriction+" of "+s.Name)
	}
}

// checkLifted returns an error if --exact would end a restriction on access.
func (set manifestSet) checkLifted() error {
	if len(set.lifted) == 0 {
		return nil
	}
	return errcode.New(errcode.Invalid, "state it in the manifest, or add --yes", "--exact would end %s", strings.Join(set.lifted, " and "))
}
