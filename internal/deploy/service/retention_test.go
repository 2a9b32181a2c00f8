package service

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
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
		s := steadySnapshot()
		if c.wanted {
			desireSecond(s)
		}
		addSecondRevision(s, RevisionFailed, c.deploy)
		if reason := s.RetentionReason(s.Revisions[1].Value); (reason != "") != c.kept {
			t.Errorf("%s: unexpected RetentionReason %q", name, reason)
		}
	}
}
