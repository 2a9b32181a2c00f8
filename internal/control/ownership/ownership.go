// Package ownership ensures that a service gets its instances only from the sources that it lists or, if it
// lists none, from one kind of source: deployment on hosts, registration or an orchestrator. Such a source
// claims the name in the commit that writes its first record of the service, and releases the name when it
// deletes the last. Orchestrators keep a name until an operator releases it.
package ownership

import (
	"cmp"
	"context"
	"errors"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	// KindSettings holds the metadata of the resource that has a service's settings.
	KindSettings = resource.NewKind[*pb.ServiceSettings]()
	// KindDeclared marks a name whose settings were declared for a service that has no source yet.
	KindDeclared           = kind.New[struct{}]("declared")
	Kind                   = kind.New[Record]("owner")                 // by service
	kindRegisteredSettings = kind.New[struct{}]("registered-settings") // see RegisteredSettingsKey
)

// Sources of a service's instances: deployed on Fairlead hosts, registered under a renewable lease,
// or listed statically. Each service name belongs to at most one source.
const (
	Host   = "host"
	Lease  = "lease"
	Static = "static"
	// Orchestrator owns a name on behalf of one or more Kubernetes or AWS sources.
	Orchestrator = "orchestrator"
	// Sources owns the name of a service that lists sources, unless all are static or it is deployed.
	Sources = "sources"
	// Job owns the name of a job, which has no instances but shares the names of services.
	Job = "job"
)

// ErrTaken means that a service name already belongs to another source of instances.
var ErrTaken = errors.New("already exists")

// Record names the source of instances (Host, Lease or Static) that owns a service name.
type Record struct {
	Service string `json:"service"`
	Source  string `json:"source"`
}

// Owner returns which source (Host, Lease or Static) owns the service name, or "" if it is free.
func Owner(ctx context.Context, st store.Store, service string) (string, error) {
	r, _, _, err := records.Get(ctx, st, Kind, service)
	return r.Source, err
}

// Release returns an unconditional store write that frees a service name for reuse. Commit it
// together with a version-checked deletion of the service's last record.
func Release(service string) store.Write { return records.Removal(Kind, service) }

// DeleteExport returns an unconditional store write that ends a service's export, if it has one. Commit
// it together with the deletion of the service.
func DeleteExport(service string) store.Write {
	return store.Write{Key: store.Key{Kind: ExportKind, Name: service}, Unconditional: true, Delete: true}
}

// DeleteOverrides is like [DeleteExport], for the service's overrides.
func DeleteOverrides(service string) store.Write {
	return records.Removal(policy.KindOverride, service)
}

// RegisteredSettingsKey names an empty record that exists if a service was configured while its
// instances registered themselves. Such a service may have no instances for a while, so its policy and
// health contract are kept until a user deletes it, although its name is released.
func RegisteredSettingsKey(service string) store.Key {
	return store.Key{Kind: kindRegisteredSettings.Name, Name: service}
}

// DescribeSource describes a source of instances in messages, such as "deployed" or "registered".
func DescribeSource(source string) string {
	return cmp.Or(map[string]string{Host: "deployed", Lease: "registered", Orchestrator: "discovered", Sources: "declared"}[source], source)
}
