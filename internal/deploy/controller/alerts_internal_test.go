package controller

import (
	"log/slog"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

func TestAlertSet_IgnoresUpdatesAfterTheTerm(t *testing.T) {
	done := make(chan struct{})
	s := &alertSet{log: slog.New(slog.DiscardHandler), done: done}
	s.replace(alert.New(ReasonOrphanedService, "during the term"))
	close(done)
	s.replace(alert.New(ReasonGatewayRouteDrift, "after it"))
	if got := s.list(); len(got) != 1 || got[0].Reason != ReasonOrphanedService {
		t.Errorf("alerts = %v, want only the one from the term", got)
	}
}
