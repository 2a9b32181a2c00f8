package backupset

import (
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// ReasonCommandFailed means that a backup is complete, but has a volume's files in place of its backup command's archive.
const ReasonCommandFailed = "BackupCommandFailed"

// CommandFailures returns the volumes whose backup command has failed or is disputed, and an error if there are any.
func CommandFailures(record *pb.BackupRecord) (volumes []string, _ error) {
	var causes []string
	for _, c := range record.GetVolumes() {
		if c.GetCommandFailure() != "" {
			volumes = append(volumes, c.GetVolume())
			causes = append(causes, "volume "+c.GetVolume()+": "+c.GetCommandFailure())
		}
	}
	if len(volumes) == 0 {
		return nil, nil
	}
	return volumes, errcode.New(errcode.NeedsOperator, "correct the cause; to change or remove a backup command, run `fairlead deploy NAME --backup-command VOLUME=COMMAND`",
		"backup %s can be restored, but has only the files that were on disk for %s",
		record.GetId(), strings.Join(causes, "; and for ")).WithReason(ReasonCommandFailed)
}
