// Package ownership ensures that a service gets its instances from only one source: deployment on
// hosts, registration, a static list or orchestrators. A source claims the name in the commit that writes
// its first record of the service, and releases the name when it deletes the last. Orchestrators keep a
// name until an operator releases it.
package ownership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kind is the document kind under which a [Record] is stored, keyed by service name.
const Kind = "owner"

// KindExport is the document kind of a service's export to other regions, keyed by service name. An
// export must not pass to another service with the same name; see [DeleteExport] and [Claim].
const KindExport = "export"

// Sources of a service's instances: deployed on Fairlead hosts, registered under a renewable lease,
// or listed statically. Each service name belongs to at most one source.
const (
	Host   = "host"
	Lease  = "lease"
	Static = "static"
	// Orchestrator owns a name on behalf of one or more Kubernetes or AWS sources.
	Orchestrator = "orchestrator"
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
	r, _, _, err := records.Get[Record](ctx, st, Kind, service)
	return r.Source, err
}

// Claim returns the store write that reserves a service name for source. Commit it together with the
// service's first record; it conflicts with any concurrent claim or release. The error wraps ErrTaken
// if another source owns the name.
func Claim(ctx context.Context, st store.Store, service, source string) (store.Write, error) {
	r, version, found, err := records.Get[Record](ctx, st, Kind, service)
	if err != nil {
		return store.Write{}, err
	}
	if found && r.Source == Job && source != Job {
		return store.Write{}, errcode.New(errcode.Invalid, "choose another name, or change the job with: fairlead job deploy "+service,
			"%s %w as a job", service, ErrTaken)
	}
	if found && r.Source == Host && source == Job {
		return store.Write{}, errcode.New(errcode.Invalid, "choose another name", "%s %w as a service or worker pool", service, ErrTaken)
	}
	if found && r.Source == Orchestrator && source != Orchestrator {
		return store.Write{}, errcode.New(errcode.Invalid,
			"choose another name; or, once it has no instances, free the name with: fairlead source unshare "+service,
			"%s %w as a discovered service", service, ErrTaken)
	}
	if found && r.Source != source {
		return store.Write{}, errcode.New(errcode.Invalid, "choose another name; to list the names in use, run: fairlead get",
			"%s %w as a %s service", service, ErrTaken, DescribeSource(r.Source))
	}
	// A registered service keeps its export while it has no instances, although its name is released.
	if !found && source != Lease {
		if _, err := st.Get(ctx, DeleteExport(service).Key); !errors.Is(err, store.ErrNotFound) {
			return store.Write{}, cmp.Or(err, error(errcode.New(errcode.Invalid, "choose another name, or first run: fairlead unexport "+service,
				"%s %w as a registered service that is exported to other regions", service, ErrTaken)))
		}
	}
	body, err := json.Marshal(Record{Service: service, Source: source})
	return store.Write{Key: ownerKey(service), Expect: version, Body: body}, err
}

// Release returns an unconditional store write that frees a service name for reuse. Commit it
// together with a version-checked deletion of the service's last record.
func Release(service string) store.Write {
	return store.Write{Key: ownerKey(service), Unconditional: true, Delete: true}
}

// DeleteExport returns an unconditional store write that ends a service's export, if it has one. Commit
// it together with the deletion of the service.
func DeleteExport(service string) store.Write {
	return store.Write{Key: store.Key{Kind: KindExport, Name: service}, Unconditional: true, Delete: true}
}

// KindPolicy is the document kind of a service's policy, which discovery owns, keyed by service name.
const KindPolicy = "policy"

// DropPolicyOwner returns the store write, if one is needed, that removes the owner from a service's policy.
// Commit it with the deletion of the service: the policy outlives it for a while, and would give that owner's
// users access to whatever takes the name next.
func DropPolicyOwner(ctx context.Context, st store.Store, service string) ([]store.Write, error) {
	policy, version, _, err := records.Get[map[string]json.RawMessage](ctx, st, KindPolicy, service)
	if errors.Is(err, errcode.NeedsOperator) { // an unreadable policy grants nothing
		return nil, nil
	}
	if err != nil || policy["owner"] == nil {
		return nil, err
	}
	delete(policy, "owner")
	body, err := json.Marshal(policy)
	return []store.Write{{Key: store.Key{Kind: KindPolicy, Name: service}, Expect: version, Body: body}}, err
}

// RegisteredSettingsKey names an empty record that exists if a service was configured while its
// instances registered themselves. Such a service may have no instances for a while, so its policy and
// health contract are kept until a user deletes it, although its name is released.
func RegisteredSettingsKey(service string) store.Key {
	return store.Key{Kind: "registered-settings", Name: service}
}

// DescribeSource describes a source of instances in messages, such as "deployed" or "registered".
func DescribeSource(source string) string {
	return cmp.Or(map[string]string{Host: "deployed", Lease: "registered", Orchestrator: "discovered"}[source], source)
}

func ownerKey(service string) store.Key { return store.Key{Kind: Kind, Name: service} }
