package tabletest

import (
	"context"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// Resources changes resources as the API does, each in a transaction of its own.
type Resources[S proto.Message] struct{ Registry *resource.Registry }

// Register adds a handler to r, and returns the resources of its kind.
func Register[S proto.Message](r *resource.Registry, stored kind.Of[resource.Record[S]], h resource.Handler[S]) Resources[S] {
	resource.Register(r, stored, h)
	return Resources[S]{r}
}

func (r Resources[S]) kind() resource.Kind { return r.Registry.Kind(apikind.For(*new(S))) }

// List returns all resources with their statuses, by name.
func (r Resources[S]) List(ctx context.Context) (all []*pb.Resource, _ error) {
	names, err := r.kind().Names(ctx)
	for _, name := range names {
		one, err := r.kind().Get(ctx, name, true)
		if all = append(all, one); err != nil {
			return nil, err
		}
	}
	return all, err
}

// Apply creates or updates a resource.
func (r Resources[S]) Apply(ctx context.Context, name string, spec S, o resource.Options) (*pb.ResourceResult, error) {
	staging, txn := r.Registry.DB.Begin(ctx)
	result, err := r.kind().Apply(staging, name, spec, o)
	if err == nil && !o.DryRun {
		err = commit(ctx, txn)
	}
	return result, err
}

// Delete deletes a resource.
func (r Resources[S]) Delete(ctx context.Context, name string, o resource.Options) (*pb.ResourceResult, error) {
	staging, txn := r.Registry.DB.Begin(ctx)
	result, err := r.kind().Delete(staging, name, o)
	if err == nil && !o.DryRun {
		err = commit(ctx, txn)
	}
	return result, err
}

func commit(ctx context.Context, txn *table.Txn) error {
	_, err := txn.Commit(ctx)
	if err == nil {
		txn.Finish()
	}
	return err
}
