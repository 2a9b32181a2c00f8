package service_test

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
)

func TestRetentionReason_KeepsDesiredRevision(t *testing.T) {
	for name, c := range map[string]struct {
		wanted bool
		deploy saga.State // empty if the deploy record was deleted
		kept   bool
	}{
		"desired":                       {true, "", true},
		"desired, superseded":           {true, saga.Superseded, false},
		"no longer desired":             {false, "", false},
		"no longer desired, superseded": {false, saga.Superseded, false},
	} {
		s := servicetest.SteadySnapshot()
		if c.wanted {
			servicetest.DesireSecond(s)
		}
		servicetest.AddSecondRevision(s, service.RevisionFailed, c.deploy)
		if reason := s.RetentionReason(s.Revisions[1].Value); (reason != "") != c.kept {
			t.Errorf("%s: unexpected RetentionReason %q", name, reason)
		}
	}
}
