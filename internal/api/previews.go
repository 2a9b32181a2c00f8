package api

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// checkPreviewMayChange refuses a new value for a secret in a request that deploys without traffic. The serving
// revision's next deploy or rollback would take that value.
func checkPreviewMayChange(req *pb.ApplyResourcesRequest, secret string) error {
	isPreview := false
	for _, d := range req.GetDeploys() {
		if (workload.Template{Application: d.GetTemplate().GetApplication()}).HoldsMountedFiles(secret) {
			return nil
		}
		isPreview = isPreview || d.GetNoTraffic()
	}
	if !isPreview {
		return nil
	}
	return errcode.New(errcode.Invalid, "give the preview a secret of its own, or apply the new value with traffic first",
		"cannot change secret %s with --no-traffic, because the revisions that serve would get the new value too", secret)
}
