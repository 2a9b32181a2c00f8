package kubecontrol

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/kubecontrol/gatewayapi"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// client calls Fairlead's API, with all of its validation, authorization and auditing. Each call needs a context
// from asCluster or asNamespace.
type client struct {
	fairleadv1connect.ResourceServiceClient
	services  fairleadv1connect.ServiceAPIServiceClient
	discovery fairleadv1connect.DiscoveryAPIServiceClient
	jobs      fairleadv1connect.JobAPIServiceClient
	secrets   fairleadv1connect.SecretAPIServiceClient

	tables      *table.DB
	inventory   Inventory
	trustDomain string
}

func newClient(m *Manager) *client {
	const url = "http://api"
	server := inProcess{m.API}
	options := connect.WithClientOptions(connect.WithAcceptCompression("gzip", nil, nil), connect.WithInterceptors(connect.UnaryInterceptorFunc(withErrorCodes)))
	return &client{
		ResourceServiceClient: fairleadv1connect.NewResourceServiceClient(server, url, options),
		services:              fairleadv1connect.NewServiceAPIServiceClient(server, url, options),
		discovery:             fairleadv1connect.NewDiscoveryAPIServiceClient(server, url, options),
		jobs:                  fairleadv1connect.NewJobAPIServiceClient(server, url, options),
		secrets:               fairleadv1connect.NewSecretAPIServiceClient(server, url, options),
		tables:                m.Sources.Store, inventory: m.Inventory, trustDomain: m.TrustDomain,
	}
}

// health returns the health of a service of any source, or nil if discovery does not know it.
func (c *client) health(ctx context.Context, name string) (*pb.ServiceHealth, error) {
	instances, err := c.discovery.ListInstances(ctx, &pb.ListInstancesRequest{Service: name, Limit: 1})
	return instances.GetHealth(), ignoreNotFound(err)
}

func withErrorCodes(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		return resp, errcode.FromConnect(err)
	}
}

// inProcess passes unary calls, with their contexts, to a handler.
type inProcess struct{ http.Handler }

// Do implements [connect.HTTPClient].
func (p inProcess) Do(r *http.Request) (*http.Response, error) {
	w := &response{header: http.Header{}}
	p.ServeHTTP(w, r)
	return &http.Response{StatusCode: cmp.Or(w.status, http.StatusOK), Header: w.header, Body: io.NopCloser(&w.Buffer), Request: r}, nil
}

type response struct {
	bytes.Buffer
	header http.Header
	status int
}

func (w *response) Header() http.Header    { return w.header }
func (w *response) WriteHeader(status int) { w.status = status }

func (c *client) as(ctx context.Context, owner kubeowner.Object, name string, grants rbac.Grants) context.Context {
	return kubeowner.NewContext(identity.ContextWithPeer(ctx, identity.Peer{
		ID:   identity.ID{TrustDomain: c.trustDomain, Role: identity.User, Name: name},
		User: &identity.UserInfo{Grants: grants, Credential: owner.Set()},
	}), owner)
}

// asCluster is for the changes that the cluster's own rules have authorized: those of Gateway API, cluster-wide kinds,
// and deletions. Ownership still confines it to what owner has created.
func (c *client) asCluster(ctx context.Context, owner kubeowner.Object) context.Context {
	return c.as(ctx, owner, "k8s."+owner.Source, rbac.Grants{{Role: rbac.Admin}})
}

// asNamespace acts as a deployer for the names of owner's namespace, with the further roles of the user of that name.
func (c *client) asNamespace(ctx context.Context, owner kubeowner.Object) (context.Context, error) {
	name := "k8s." + owner.Source + "." + owner.Namespace
	grants, err := users.GrantsOf(ctx, c.tables, name)
	own := rbac.Grant{Role: rbac.Deployer, Services: []string{owner.Namespace, owner.Namespace + "-*"}}
	return c.as(ctx, owner, name, append(slices.Clone(grants), own)), err
}

// apply makes the owner in ctx own the contents of req as a whole.
func (c *client) apply(ctx context.Context, req *pb.ApplyResourcesRequest) (*pb.ApplyResourcesResponse, error) {
	owner, _ := kubeowner.FromContext(ctx)
	req.Set, req.Merge, req.Exact = owner.Set(), true, true
	return c.ApplyResources(ctx, req)
}

// prune deletes what owner has created. Volumes are never pruned. Unless force is set, nothing else that has data is.
func (c *client) prune(ctx context.Context, owner kubeowner.Object, force bool) error {
	// A set that declares nothing at all would need force.
	_, err := c.apply(c.asCluster(ctx, owner), &pb.ApplyResourcesRequest{Prune: true, Force: force, Keep: []string{"Volume/*"}})
	return err
}

// get returns nil if there is no such resource.
func (c *client) get(ctx context.Context, kind, name string) (*pb.Resource, error) {
	resp, err := c.GetResource(ctx, &pb.GetResourceRequest{Kind: kind, Name: name})
	return resp.GetResource(), ignoreNotFound(err)
}

// routes returns the stored routes whose names have a prefix, as of this replica's last write.
func (c *client) routes(ctx context.Context, kind, prefix string) ([]*pb.Resource, error) {
	s, err := c.tables.Sync(ctx)
	if err != nil {
		return nil, err
	}
	return c.inventory.ClusterRoutes(s, apikind.Lookup(kind), prefix), nil
}

// isIntact reports whether a stored route still leads to all of its services. One that was deleted is left out until the
// route is applied again.
func (c *client) isIntact(route *pb.Resource) bool {
	_, spec := apikind.SpecOf(route)
	compiled := table.Get(c.tables.Snapshot(), rules.Kind, workloadpb.RouteSetName(route.GetName(), spec.(workloadpb.RouteSpec)))
	return slices.Equal(compiled.Value.References(), slices.Compact(slices.Sorted(slices.Values(gatewayapi.ServicesOf(route)))))
}

func invalidf(hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...)
}

func ignoreNotFound(err error) error {
	if errors.Is(err, errcode.NotFound) {
		return nil
	}
	return err
}

// isRefusal reports whether an error concerns the request, so that repeating it soon would not help.
func isRefusal(err error) bool {
	switch errcode.CodeOf(err) {
	case errcode.Invalid, errcode.Forbidden, errcode.Exists, errcode.NotFound, errcode.NeedsOperator:
		return true
	case errcode.Conflict:
		return strings.Contains(errcode.HintOf(err), "--force")
	}
	return false
}
