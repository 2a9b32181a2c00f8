package doctor

import (
	"context"
	"fmt"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

const scheduleHint = "Schedule backups with `fairlead set backup/nightly schedule='0 3 * * *' to=s3://NAME/PREFIX passphrase=@FILE`."

// checkBackups fails if a volume has no recent backup, or a schedule has an alert.
func checkBackups(ctx context.Context, r *report, api API, alerts []*pb.Alert) {
	list, err := call(ctx, api.Backups.ListBackups)
	if err != nil {
		r.unanswered("backups", "backups", err)
		return
	}
	before := len(*r)
	for _, a := range alerts {
		if strings.HasPrefix(a.GetReason(), "Backup") {
			r.fail("backups", a.GetReason(), a.GetMessage(), "Run `fairlead get backup-schedules` for all schedules.")
		}
	}
	if volumes := list.GetUnprotectedVolumes(); len(volumes) > 0 {
		r.fail("backups", "NoRecentBackup", "These volumes have no recent backup: "+listSome(volumes)+".",
			scheduleHint+" To run a schedule now, use `fairlead cluster backup backup/NAME`.")
	}
	switch {
	case len(*r) > before:
	case len(list.GetBackups()) == 0:
		r.skip("backups", "NoBackup", "The cluster has no record of a backup, and no volume with data.", scheduleHint)
	default:
		age := time.Since(list.GetBackups()[0].GetTime().AsTime()).Round(time.Second)
		r.ok("backups", "BackedUp", fmt.Sprintf("No volume lacks a recent backup. The last one began %s ago.", age))
	}
}
