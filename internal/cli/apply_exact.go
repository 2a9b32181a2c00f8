package cli

import (
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// This file applies --exact to the settings of workloads. The control plane applies it to everything else.

var errExactCompose = errcode.New(errcode.Invalid, "export the application with `fairlead get --all`, and apply that",
	"--exact needs manifests, because a Compose file cannot state every setting")

// takeOver makes s replace the settings of the deployed service, which may be nil, that it would otherwise keep.
func (set *manifestSet) takeOver(s *manifestService, deployed *pb.Service, regionRequiresMTLS bool) {
	s.StateDefaults()
	for _, restriction := range s.LiftRestrictions(deployed, regionRequiresMTLS) {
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
