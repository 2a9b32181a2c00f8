package api

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// previewAPI implements PreviewAPIService.
type previewAPI struct{ *deps }

// previewScope returns the pattern that a grant must cover to act on a preview as a whole.
func previewScope(name string) string { return name + "-*" }

func previewProto(r preview.Record) *pb.Preview {
	return &pb.Preview{
		Name: r.Name(), Application: r.Application, Label: r.Label, ExpiresAt: timestamppb.New(r.Expires), UpdatedBy: r.By,
		Workloads: r.Workloads, Volumes: r.Volumes, Secrets: r.Secrets, HostNames: r.Hosts, Deleting: r.Deleting,
	}
}

// ListPreviews returns the previews that the caller may read.
func (a previewAPI) ListPreviews(ctx context.Context, _ *pb.ListPreviewsRequest) (*pb.ListPreviewsResponse, error) {
	all, err := records.List(ctx, a.Store, preview.Kind, "")
	if err != nil {
		return nil, err
	}
	out, user := &pb.ListPreviewsResponse{}, a.authorizer.permissions(ctx)
	for _, r := range all {
		if user.grants.Allow(rbac.ReadServices, rbac.Object{Name: previewScope(r.Name())}) {
			p := previewProto(r)
			p.Obstacle = a.previews.obstacle(r.Name())
			out.Previews = append(out.Previews, p)
		}
	}
	return out, nil
}

// DeletePreview ends a preview. The leader then deletes what it has created, as it does when one expires.
func (a previewAPI) DeletePreview(ctx context.Context, req *pb.DeletePreviewRequest) (*pb.DeletePreviewResponse, error) {
	name, out := req.GetName(), &pb.DeletePreviewResponse{}
	if !naming.IsDNSLabel(name) {
		return nil, naming.Invalidf("to list previews, run: fairlead get previews", "invalid preview name %.80q", name)
	}
	return out, (&resourceAPI{deps: a.deps}).transact(ctx, false, func(b *batch) error {
		b.audited = append(b.audited, ctx)
		if err := b.user.checkPreview(name); err != nil {
			return err
		}
		r, version, found, err := records.Get(b.ctx, b.Store, preview.Kind, name)
		if err != nil {
			return err
		}
		isOfOtherApplication := req.GetApplication() != "" && req.GetApplication() != r.Application
		if !found || isOfOtherApplication {
			return errcode.New(errcode.NotFound, "to list previews, run: fairlead get previews", "preview %s not found", name).
				WithReason(preview.ReasonNotFound)
		}
		r.Expires, r.By = time.Now().UTC(), authenticatedName(ctx)
		r, err = b.endPreview(b.ctx, r, version)
		out.Preview = previewProto(r)
		return err
	})
}

// endPreview marks a preview as being deleted, unless its record has changed since version.
func (d *deps) endPreview(ctx context.Context, r preview.Record, version uint64) (preview.Record, error) {
	var tx records.Tx
	r.Deleting, tx.Essential = true, true // it frees disk space
	records.Put(&tx, preview.Kind, r.Name(), version, r)
	return r, tx.Commit(ctx, d.Store)
}

// checkPreview authorizes the creation, renewal or deletion of a preview.
func (p *permissions) checkPreview(name string) error {
	if p.grants.Allow(rbac.DeployServices, rbac.Object{Name: previewScope(name)}) {
		return nil
	}
	return p.denied(rbac.DeployServices, "for "+previewScope(name))
}
