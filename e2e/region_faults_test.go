//go:build integration

package e2e

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/faultrun"
)

// This is a small version of `make fault-run`.
func TestRegion_StaysCorrectWhenLeaderAndRelayAreKilled(t *testing.T) {
	t.Parallel()
	report, err := faultrun.Run(t.Context(), faultrun.Config{
		Binary: fairlead, Dir: filepath.Join(newFixture(t).data, "region"), Instances: 60, Seed: 1, Logf: t.Logf,
		Schedule: []faultrun.Fault{
			{Kind: faultrun.KillLeader, At: 2 * time.Second, Length: 2 * time.Second},
			{Kind: faultrun.KillRelay, At: 9 * time.Second, Length: 2 * time.Second},
		},
		Duration: 14 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range report.Checks {
		t.Logf("%s: %s", c.Rule, c.Evidence)
	}
	if err := report.Err(); err != nil {
		t.Error(err)
	}
}
