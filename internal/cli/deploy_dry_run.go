package cli

import (
	"fmt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// buildOnly is like buildAndUpload, but uploads nothing.
func (inv *invocation) buildOnly(_ *client, f *programFlags, build func(source string) (*pb.Template, *artifact, error)) error {
	local, err := f.localImage(inv.env.Getenv)
	if err != nil {
		return err
	}
	if local != nil {
		return errcode.New(errcode.Invalid, "name an image in a registry, or leave the image out to preview the other settings",
			"--dry-run cannot preview an image that has to be built or uploaded")
	}
	src := &sourceArchive{}
	if f.Source != nil && *f.Source != "" {
		src, err = inv.packSource(*f.Source)
		defer src.close()
	}
	if err != nil {
		return err
	}
	_, _, err = build(src.digest)
	return err
}

// preview has the control plane check req, and prints the operations that would run.
func (cmd *deployCmd) preview(c *invocation, cl *client, req *pb.DeployRequest, notice string) (err error) {
	apply, note := &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{req}}, ""
	if cmd.includesSiblings(req) {
		if apply, note, err = c.withSiblings(cl, req, true); err != nil {
			return err
		}
	}
	if apply.Resources, err = cmd.readinessChange(c, cl); err != nil {
		return err
	}
	apply.DryRun = true
	resp, err := cl.ApplyResources(c.ctx, apply)
	if err != nil {
		return apiError(err)
	}
	fmt.Fprint(c.env.Stderr, notice+note)
	defer fmt.Fprintln(c.env.Stderr, "Dry run: nothing was changed.")
	return printMessage(c.out, resp, func(*pb.ApplyResourcesResponse) {
		for i, d := range resp.GetDeploys() {
			name := apply.GetDeploys()[i].GetService()
			if d.GetMessage() != "" {
				fmt.Fprintf(c.env.Stderr, "%s: %s\n", name, sanitize(d.GetMessage()))
			}
			printOperations(c.out, name, d)
		}
	})
}

func printOperations(p *printer, name string, d *pb.DeployResponse) {
	for _, op := range d.GetOperations() {
		p.line("%s: would %s", name, sanitize(op.GetMessage()))
	}
}
