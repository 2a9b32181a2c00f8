package api

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

const maxPageSize = 500

// resourceAPI implements ResourceService.
type resourceAPI struct {
	*deps
	services *serviceAPI
}

// open returns the kind with a name or alias, if the caller has the permission that it selects for the
// named resource. An empty name stands for any resources of a scoped kind.
func (a *resourceAPI) open(ctx context.Context, kindName, name string, permission func(*pb.KindRule) string) (*apikind.Kind, resource.Kind, error) {
	k, err := apikind.Parse(kindName)
	if err != nil {
		return nil, nil, err
	}
	switch user, p := a.authorizer.permissions(ctx), rbac.Permission(permission(k.KindRule)); {
	case k.GetReadInAnyScope() && string(p) == k.GetRead():
		err = user.checkRole(p)
	case !k.GetScoped():
		err = user.check(ctx, p, "")
	case name == "":
		err = user.checkRole(p)
	default:
		err = user.check(ctx, p, name)
	}
	if err == nil && a.registry.Kind(k) == nil {
		err = errcode.New(errcode.Unavailable, "", "this server does not handle the kind %s", k.GetName())
	}
	return k, a.registry.Kind(k), err
}

// resourceName returns the name in a request, which may omit that of a singleton.
func resourceName(k *apikind.Kind, name string) string {
	if k.GetSingleton() {
		return cmp.Or(name, apikind.Singleton)
	}
	return name
}

func (a *resourceAPI) GetResource(ctx context.Context, req *pb.GetResourceRequest) (*pb.GetResourceResponse, error) {
	k, resources, err := a.open(ctx, req.GetKind(), req.GetName(), (*pb.KindRule).GetRead)
	if err != nil {
		return nil, err
	}
	r, err := resources.Get(ctx, resourceName(k, req.GetName()), true)
	return &pb.GetResourceResponse{Resource: a.authorizer.permissions(ctx).withoutRouteCredentials(ctx, r)}, err
}

func (a *resourceAPI) ListResources(ctx context.Context, req *pb.ListResourcesRequest) (*pb.ListResourcesResponse, error) {
	if req.GetPageSize() < 0 {
		return nil, errcode.New(errcode.Invalid, "", "the page size cannot be negative")
	}
	return a.list(ctx, req.GetKind(), req.GetPageToken(), min(cmp.Or(int(req.GetPageSize()), maxPageSize), maxPageSize), true)
}

// list returns up to limit of the resources that the caller may read, and whose names follow after.
func (a *resourceAPI) list(ctx context.Context, kindName, after string, limit int, withStatus bool) (*pb.ListResourcesResponse, error) {
	k, resources, err := a.open(ctx, kindName, "", (*pb.KindRule).GetRead)
	if err != nil {
		return nil, err
	}
	names, err := resources.Names(ctx)
	out, user := &pb.ListResourcesResponse{}, a.authorizer.permissions(ctx)
	for _, name := range names {
		if visible, err := user.allows(ctx, rbac.Permission(k.GetRead()), name); name <= after || !visible && !k.GetReadInAnyScope() || err != nil {
			continue
		}
		if len(out.Resources) == limit {
			out.NextPageToken = out.Resources[limit-1].GetName()
			break
		}
		if r, err := resources.Get(ctx, name, withStatus); err == nil {
			out.Resources = append(out.Resources, user.withoutRouteCredentials(ctx, r))
		} else if !errors.Is(err, errcode.NotFound) {
			return nil, err
		}
	}
	return out, err
}

// watchInterval limits how often a watch compares the resources.
const watchInterval = 250 * time.Millisecond

func (a *resourceAPI) WatchResources(ctx context.Context, req *pb.WatchResourcesRequest, stream *connect.ServerStream[pb.WatchResourcesResponse]) error {
	var sent map[string]*pb.Resource
	for s, err := a.Store.Sync(ctx); ; s, err = a.Store.Await(ctx, func(next *table.Snapshot) bool { return next != s }) {
		if err != nil {
			return err
		}
		list, err := a.list(a.Store.At(ctx, s), req.GetKind(), "", math.MaxInt, false)
		if err != nil {
			return err
		}
		out, current := &pb.WatchResourcesResponse{}, map[string]*pb.Resource{}
		for _, r := range list.GetResources() {
			if current[r.GetName()] = r; !proto.Equal(r, sent[r.GetName()]) {
				out.Resources = append(out.Resources, r)
			}
			delete(sent, r.GetName())
		}
		if out.Deleted = slices.Sorted(maps.Keys(sent)); sent == nil || proto.Size(out) > 0 {
			if err := stream.Send(out); err != nil {
				return err
			}
		}
		sent = current
		retry.Sleep(ctx, watchInterval)
	}
}

func (a *resourceAPI) DeleteResource(ctx context.Context, req *pb.DeleteResourceRequest) (*pb.DeleteResourceResponse, error) {
	out := &pb.DeleteResourceResponse{}
	return out, a.transact(ctx, req.GetDryRun(), func(b *batch) (err error) {
		out.Result, err = b.deleteResource(req)
		return err
	})
}

func (a *resourceAPI) ApplyResources(ctx context.Context, req *pb.ApplyResourcesRequest) (out *pb.ApplyResourcesResponse, err error) {
	if req.GetPrune() && req.GetSet() == "" {
		return nil, errcode.New(errcode.Invalid, "name the set with --set", "only a set of manifests can be pruned")
	}
	if err := checkSetName(ctx, req.GetSet()); err != nil {
		return nil, err
	}
	if len(req.GetJobs()) > 0 {
		if err := a.Jobs.Sync(ctx, 0); err != nil { // a standby must change nothing
			return nil, err
		}
	}
	var seeded []*pb.ResourceResult
	if req.GetPreview().GetFromBackup() {
		if seeded, err = a.seedPreview(ctx, req); err != nil {
			return nil, err
		}
	}
	err = a.transact(ctx, req.GetDryRun(), func(b *batch) (err error) {
		out, err = b.apply(req)
		return err
	})
	if err != nil || req.GetDryRun() {
		return out, err
	}
	out.Results = append(out.Results, seeded...)
	for i, j := range out.GetJobs() {
		if j.Job, err = (&jobAPI{a.deps}).describe(ctx, req.GetJobs()[i].GetJob()); err != nil {
			return nil, errcode.Wrap(errcode.Unknown, "everything was stored; check `fairlead status "+req.GetJobs()[i].GetJob()+"`", err)
		}
	}
	return out, nil
}

// edit changes one resource on behalf of the caller in ctx, whose permissions have been checked.
func (a *resourceAPI) edit(ctx context.Context, kindName, name string, edit func(spec proto.Message) error) error {
	return a.transact(audit.Detach(ctx), false, func(b *batch) error { // the call keeps its own record
		k := apikind.Lookup(kindName)
		r, err := a.registry.Kind(k).Get(b.ctx, name, false)
		if errors.Is(err, errcode.NotFound) {
			r, err = apikind.New(name, k.NewSpec()), nil
		}
		_, spec := apikind.SpecOf(r)
		if problems := r.GetProblems(); len(problems) > 0 {
			err = errcode.New(errcode.NeedsOperator, problems[0].GetRemedy(), "%s", problems[0].GetMessage())
		} else if err == nil {
			err = edit(spec)
		}
		if err == nil {
			_, err = b.applyResource(r, resource.Options{Force: true})
		}
		return err
	})
}
