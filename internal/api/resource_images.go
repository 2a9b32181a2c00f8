package api

import (
	"cmp"
	"encoding/json"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
)

// inspectImages answers a request that has InspectImages. Each workload is authorized like its deploy, because
// reading its image uses the same pull secret and network.
func (b *batch) inspectImages(req *pb.ApplyResourcesRequest) (*pb.ApplyResourcesResponse, error) {
	if !b.dryRun {
		return nil, errcode.New(errcode.Invalid, "", "inspect_images needs dry_run")
	}
	out := &pb.ApplyResourcesResponse{Images: map[string]*pb.InspectedImage{}}
	inspect := func(name, procedure string, request proto.Message, t *pb.Template) error {
		if t.GetContainer().GetImage() == "" {
			return nil
		}
		return b.change(name, procedure, request, noDetails, func() error {
			digest, settings, err := b.writer.InspectImage(b.ctx, templatepb.TemplateFromProto(t))
			config, encodeErr := json.Marshal(settings)
			out.Images[name] = &pb.InspectedImage{Digest: digest, Config: string(config)}
			return cmp.Or(err, encodeErr)
		})
	}
	if _, err := b.applySecrets(req); err != nil { // one may be a pull secret
		return nil, err
	}
	for _, j := range req.GetJobs() {
		if err := inspect(j.GetJob(), fairleadv1connect.JobAPIServiceDeployJobProcedure, j, j.GetSpec().GetTemplate()); err != nil {
			return nil, err
		}
	}
	for _, d := range req.GetDeploys() {
		if err := inspect(d.GetService(), fairleadv1connect.ServiceAPIServiceDeployProcedure, d, d.GetTemplate()); err != nil {
			return nil, err
		}
	}
	return out, nil
}
