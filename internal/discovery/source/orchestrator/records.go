package orchestrator

import (
	"context"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/keyring"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kinds of stored records.
var (
	kindSource = kind.New[sourceRecord]("source")  // by name
	kindClaim  = kind.New[claim]("servicesources") // by service
)

// sourceRecord is a stored source.
type sourceRecord struct {
	Name       string          `json:"name"`
	Spec       json.RawMessage `json:"spec"`                 // a SourceSpec without its kubeconfig
	Kubeconfig []byte          `json:"kubeconfig,omitempty"` // encrypted
	UpdatedBy  string          `json:"updatedBy,omitempty"`
}

// Records reads stored sources. It works on any replica.
type Records struct {
	Store   store.Store
	Keyring *keyring.Keyring
}

// Get returns a source's configuration, including its credentials. The error is errcode.NotFound if
// there is no such source.
func (r Records) Get(ctx context.Context, name string) (*pb.SourceSpec, error) {
	rec, _, found, err := records.Get(ctx, r.Store, kindSource, name)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, errNoSource(name)
	}
	return r.decrypt(rec)
}

func errNoSource(name string) error {
	return errcode.New(errcode.NotFound, "to list sources, run: fairlead source list", "source %q not found", name)
}

// publicSpec returns the configuration without its credentials.
func (rec sourceRecord) publicSpec() (*pb.SourceSpec, error) {
	spec := &pb.SourceSpec{}
	if err := protojson.Unmarshal(rec.Spec, spec); err != nil {
		return spec, errcode.New(errcode.NeedsOperator, "add the source again", "cannot decode source %s: %w", rec.Name, err)
	}
	return spec, nil
}

func (r Records) decrypt(rec sourceRecord) (*pb.SourceSpec, error) {
	spec, err := rec.publicSpec()
	if err != nil || rec.Kubeconfig == nil || spec.GetKubernetes() == nil {
		return spec, err
	}
	text, err := r.Keyring.Open(rec.Kubeconfig, []byte(kindSource.Name+"/"+rec.Name))
	if err != nil {
		return nil, fmt.Errorf("cannot decrypt the kubeconfig of source %s: %w", rec.Name, err)
	}
	spec.GetKubernetes().Kubeconfig = string(text)
	return spec, nil
}

func (r Records) encrypt(ctx context.Context, name string, spec *pb.SourceSpec) (rec sourceRecord, err error) {
	rec.Name, spec = name, proto.CloneOf(spec)
	if text := spec.GetKubernetes().GetKubeconfig(); text != "" {
		spec.GetKubernetes().Kubeconfig = ""
		if rec.Kubeconfig, err = r.Keyring.Seal(ctx, []byte(text), []byte(kindSource.Name+"/"+name)); err != nil {
			return rec, err
		}
	}
	rec.Spec, err = protojson.Marshal(spec)
	return rec, err
}

// TypeOf returns "kubernetes", "ecs" or "autoscaling", or "" if spec has no type.
func TypeOf(spec *pb.SourceSpec) string {
	m := spec.ProtoReflect()
	if field := m.WhichOneof(m.Descriptor().Oneofs().Get(0)); field != nil {
		return string(field.Name())
	}
	return ""
}
