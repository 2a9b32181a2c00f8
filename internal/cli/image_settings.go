package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// imageUser is the request for a service, pool or job that may run an image.
type imageUser struct {
	name     string
	template **pb.Template // in the request
	deployed *pb.Template  // nil for a new workload
	alone    *pb.ApplyResourcesRequest
	fits     func(workload.Template) error
}

// serviceImageUser describes req, which changes base. base is nil for a new service.
func serviceImageUser(req *pb.DeployRequest, base *pb.Service) imageUser {
	if base.GetDeleted() {
		base = nil
	}
	count := service.Desired{Instances: int(req.GetInstances()), Autoscaling: workloadpb.AutoscalingFromProto(req.GetAutoscaling())}
	if req.GetInstances() == 0 && req.GetAutoscaling() == nil && !req.GetZeroInstances() {
		count = service.Desired{Instances: int(base.GetInstances()), Autoscaling: workloadpb.AutoscalingFromProto(base.GetAutoscaling())}
	}
	return imageUser{
		req.GetService(), &req.Template, base.GetTemplate(), &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{req}},
		func(t workload.Template) error {
			return cmp.Or(count.CheckInstanceCount(t), workloadpb.StrategyFromProto(req.GetStrategy()).ValidateFor(t))
		},
	}
}

// jobImageUser is like serviceImageUser for a job.
func jobImageUser(req *pb.DeployJobRequest, base *pb.Job) imageUser {
	return imageUser{
		req.GetJob(), &req.Spec.Template, base.GetSpec().GetTemplate(), &pb.ApplyResourcesRequest{Jobs: []*pb.DeployJobRequest{req}},
		func(t workload.Template) error {
			spec := workloadpb.JobSpecFromProto(req.GetSpec())
			spec.Template = t
			return spec.Validate()
		},
	}
}

// useImages completes the requests of a set whose programs have been uploaded.
func (set manifestSet) useImages(c *invocation, cl *client, dryRun bool) error {
	var users []imageUser
	for _, s := range set.services {
		users = append(users, serviceImageUser(s.request, s.base))
	}
	for _, j := range set.jobs {
		users = append(users, jobImageUser(j.request, j.base))
	}
	return c.useImages(cl, &set, dryRun, users...)
}

// useImages gives the workloads that come from a Compose file what their images declare. For others, a dry run
// checks that the images' volumes are mounted. set is nil unless they come from manifests. Their images must have been uploaded.
func (inv *invocation) useImages(cl *client, set *manifestSet, dryRun bool, users ...imageUser) error {
	reader := imageReader{cl: cl, known: map[[2]string]*pb.InspectedImage{}}
	for _, u := range users {
		t, deployed := templatepb.TemplateFromProto(*u.template), templatepb.TemplateFromProto(u.deployed)
		same, fromCompose := compose.SameImage(t, deployed), set != nil && set.compose != nil
		switch {
		case !t.IsContainer():
		case compose.Made(t) && (fromCompose || !same):
			change := compose.ImageChange{Name: u.name, Deployed: deployed, Template: t, Fits: u.fits}
			for _, other := range users {
				if other.name != u.name {
					change.OtherVolumes = append(change.OtherVolumes, templatepb.TemplateFromProto(*other.template).VolumeNames()...)
				}
			}
			var err error
			if stored := compose.StoredSettings(t); same && stored != nil {
				change.Settings = *stored
			} else if change.Template.Container.Digest, change.Settings, err = reader.read(inv.ctx, u, t.Container); err != nil {
				return err
			}
			t, notes, err := compose.UseImage(change)
			if err != nil {
				return fmt.Errorf("%s: %w", u.name, err)
			}
			*u.template = templatepb.TemplateProto(t)
			for _, note := range notes {
				fmt.Fprintf(inv.env.Stderr, "%s: %s\n", u.name, sanitize(note))
			}
		case dryRun:
			if set != nil && t.Container.PullSecret != "" && set.secrets[t.Container.PullSecret].Values != nil {
				secret := set.secrets[t.Container.PullSecret]
				u.alone.Secrets = []*pb.SetSecretRequest{{Name: t.Container.PullSecret, Namespace: secret.Namespace, Values: secret.Values}}
			}
			if err := reader.checkVolumes(inv.ctx, u); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkVolumes makes the check of a deploy that the control plane omits in a dry run, where it reads no images.
func (r imageReader) checkVolumes(ctx context.Context, u imageUser) error {
	t, deployed := templatepb.TemplateFromProto(*u.template), templatepb.TemplateFromProto(u.deployed)
	return compose.CheckVolumes(u.name, t, deployed, func(c workload.Template) (image.Settings, error) {
		_, settings, err := r.read(ctx, u, c.Container)
		return settings, err
	})
}

// imageReader has the control plane read images, each once, so that workloads with one tag get one digest.
type imageReader struct {
	cl    *client
	known map[[2]string]*pb.InspectedImage // by reference and pull secret
}

// read inspects the image of c, which is one of u's containers.
func (r imageReader) read(ctx context.Context, u imageUser, c workload.Container) (digest string, settings image.Settings, _ error) {
	key := [2]string{c.PinnedImage(), c.PullSecret}
	if r.known[key] == nil {
		req := proto.CloneOf(u.alone)
		req.DryRun, req.InspectImages = true, true
		main := mainContainer(req) // the only one that is read
		main.Image, main.Digest, main.PullSecret, main.Blobs = c.Image, c.Digest, c.PullSecret, c.Blobs
		resp, err := r.cl.ApplyResources(ctx, req)
		if err != nil {
			return "", settings, apiError(err)
		}
		r.known[key] = resp.GetImages()[u.name]
	}
	if err := json.Unmarshal([]byte(r.known[key].GetConfig()), &settings); err != nil {
		return "", settings, fmt.Errorf("the control plane did not describe the image of %s: %w", u.name, err)
	}
	return r.known[key].GetDigest(), settings, nil
}

// mainContainer returns that of the only workload in req.
func mainContainer(req *pb.ApplyResourcesRequest) *pb.Container {
	if jobs := req.GetJobs(); len(jobs) > 0 {
		return jobs[0].GetSpec().GetTemplate().GetContainer()
	}
	return req.GetDeploys()[0].GetTemplate().GetContainer()
}
