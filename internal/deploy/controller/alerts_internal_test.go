package controller

import (
	"log/slog"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

func TestAlertSet_IgnoresUpdatesAfterTheTerm(t *testing.T) {
	done := make(chan struct{})
	s := &alertSet{log: slog.New(slog.DiscardHandler), done: done}
	s.replace(condition.OrphanedService.Raise("during the term"))
	close(done)
	s.replace(condition.GatewayRouteDrift.Raise("after it"))
	if got := s.list(); len(got) != 1 || got[0].Reason != condition.OrphanedService.Reason {
		t.Errorf("alerts = %v, want only the one from the term", got)
	}
}
