package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
)

// warningTimeout limits the delay that reading an image adds to a deploy, if it can only result in a warning.
const warningTimeout = 3 * time.Second

// imageUser is the request for a service, pool or job that may run an image.
type imageUser struct {
	name     string
	template **pb.Template // in the request
	deployed *pb.Template  // nil for a new workload
	alone    *pb.ApplyResourcesRequest
	fits     func(service.Template) error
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
		func(t service.Template) error {
			return cmp.Or(count.CheckInstanceCount(t), workloadpb.StrategyFromProto(req.GetStrategy()).ValidateFor(t))
		},
	}
}

// jobImageUser is like serviceImageUser for a job.
func jobImageUser(req *pb.DeployJobRequest, base *pb.Job) imageUser {
	return imageUser{
		req.GetJob(), &req.Spec.Template, base.GetSpec().GetTemplate(), &pb.ApplyResourcesRequest{Jobs: []*pb.DeployJobRequest{req}},
		func(t service.Template) error {
			spec := workloadpb.JobSpecFromProto(req.GetSpec())
			spec.Template = t
			return spec.Validate()
		},
	}
}

// useImages completes the requests of a set whose programs have been uploaded.
func (set manifestSet) useImages(c *invocation, cl *client) error {
	var users []imageUser
	for _, s := range set.services {
		users = append(users, serviceImageUser(s.request, s.base))
	}
	for _, j := range set.jobs {
		users = append(users, jobImageUser(j.request, j.base))
	}
	return c.useImages(cl, &set, users...)
}

// useImages gives the workloads that come from a Compose file what their images declare. For others, it only warns
// about a new image's volumes. set is nil unless they come from manifests. Their images must have been uploaded.
func (inv *invocation) useImages(cl *client, set *manifestSet, users ...imageUser) error {
	reader := imageReader{cl: cl, known: map[[2]string]*pb.InspectedImage{}}
	flag := "--volume NAME:%s"
	if set != nil {
		flag = "a volumeMount at %s"
	}
	for _, u := range users {
		t, deployed := workloadpb.TemplateFromProto(*u.template), workloadpb.TemplateFromProto(u.deployed)
		pinned := t.Container.PinnedImage()
		same := strings.Contains(pinned, "@") && pinned == deployed.Container.PinnedImage()
		switch {
		case !t.IsContainer() || same && (set == nil || set.compose == nil):
		case compose.Made(t):
			change := compose.ImageChange{Name: u.name, Deployed: deployed, Template: t, Fits: u.fits}
			for _, other := range users {
				if other.name != u.name {
					change.OtherVolumes = append(change.OtherVolumes, workloadpb.TemplateFromProto(*other.template).VolumeNames()...)
				}
			}
			var err error
			if stored := compose.StoredSettings(t); same && stored != nil {
				change.Settings = *stored
			} else if change.Template.Container.Digest, change.Settings, err = reader.read(inv.ctx, u); err != nil {
				return err
			}
			t, notes, err := compose.UseImage(change)
			if err != nil {
				return fmt.Errorf("%s: %w", u.name, err)
			}
			*u.template = workloadpb.TemplateProto(t)
			for _, note := range notes {
				fmt.Fprintf(inv.env.Stderr, "%s: %s\n", u.name, sanitize(note))
			}
		default:
			if set != nil && t.Container.PullSecret != "" && set.secrets[t.Container.PullSecret].Values != nil {
				secret := set.secrets[t.Container.PullSecret]
				u.alone.Secrets = []*pb.SetSecretRequest{{Name: t.Container.PullSecret, Namespace: secret.Namespace, Values: secret.Values}}
			}
			ctx, cancel := context.WithTimeout(inv.ctx, warningTimeout)
			_, settings, _ := reader.read(ctx, u) // the deploy reports any problem with the image
			cancel()
			for _, dir := range compose.UnmountedVolumes(t, settings) {
				fmt.Fprintf(inv.env.Stderr, "warning: the image of %s declares the VOLUME %s, whose files are lost whenever an instance exits; "+
					"to keep them, add %s\n", u.name, sanitize(dir), fmt.Sprintf(flag, sanitize(dir)))
			}
		}
	}
	return nil
}

// imageReader has the control plane read images, each once, so that workloads with one tag get one digest.
type imageReader struct {
	cl    *client
	known map[[2]string]*pb.InspectedImage // by reference and pull secret
}

func (r imageReader) read(ctx context.Context, u imageUser) (digest string, settings image.Settings, _ error) {
	c := workloadpb.TemplateFromProto(*u.template).Container
	key := [2]string{c.PinnedImage(), c.PullSecret}
	if r.known[key] == nil {
		req := proto.CloneOf(u.alone)
		req.DryRun, req.InspectImages = true, true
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
