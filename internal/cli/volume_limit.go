package cli

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

type volumeLimitCmd struct {
	volumeArg
	Size string `arg:"" help:"Size beyond which writes fail, such as 10Gi, or none."`
}

// Run sets or removes the size limit of a volume.
func (cmd *volumeLimitCmd) Run(c *invocation, cl *client) error {
	var limit int64
	if cmd.Size != "none" {
		var err error
		limit, err = userfile.Size(cmd.Size)
		if err != nil || limit <= 0 {
			return errcode.New(errcode.Invalid, "use a size such as 10Gi, or none", "invalid size %q", cmd.Size)
		}
	}
	if err := cmd.resolve(c, cl, false); err != nil {
		return err
	}
	req := &pb.SetVolumeLimitRequest{Volume: cmd.Name, LimitBytes: limit}
	return callAndPrint(c, cl.volumes.SetVolumeLimit, req, func(*pb.SetVolumeLimitResponse) {
		if limit == 0 {
			c.out.line("volume %s has no size limit", cmd.Name)
		} else {
			c.out.line("volume %s is limited to %s", cmd.Name, formatBytes(limit))
		}
	})
}
