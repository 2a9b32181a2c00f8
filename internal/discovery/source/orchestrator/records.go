package orchestrator

import (
	"context"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	Kind      = resource.NewKind[*pb.SourceSpec]() // by name
	kindClaim = kind.New[claim]("servicesources")  // by service
)

type sourceRecord = resource.Record[*pb.SourceSpec]

// Records reads stored sources. It works on any replica.
type Records struct {
	Store   *table.DB
	Keyring *keyring.Keyring
}

// Get returns a source's configuration, including its credentials. The error is errcode.NotFound if
// there is no such source.
func (r Records) Get(ctx context.Context, name string) (*pb.SourceSpec, error) {
	rec, _, found, err := records.Get(ctx, r.Store, Kind, name)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, resource.NotFound[*pb.SourceSpec](name)
	}
	return rec.Open(r.Keyring, name)
}

// TypeOf returns "kubernetes", "ecs" or "autoscaling", or "" if spec has no type.
func TypeOf(spec *pb.SourceSpec) string {
	m := spec.ProtoReflect()
	if field := m.WhichOneof(m.Descriptor().Oneofs().Get(0)); field != nil {
		return string(field.Name())
	}
	return ""
}
