// Package resource implements get, list, apply and delete for every kind of configuration. It stores
// specs, encrypts their credentials, checks versions and reports differences. A feature supplies a
// [Handler] for each of its kinds. See docs/adr/0093, and CONTRIBUTING.md for an example.
package resource

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// Meta is what is stored about every resource, besides its spec.
type Meta struct {
	By  string    `json:"by,omitempty"`
	At  time.Time `json:"at,omitzero"`
	Set string    `json:"set,omitempty"` // see [NextSet]
	// Merged maps each top-level field that a merge has set to the sets that declare it.
	Merged   map[string][]string `json:"declaredBy,omitempty"`
	Deleting bool                `json:"deleting,omitempty"` // see [Change.Finalize]
	// Edited is set while the spec may have a value that came from a command, and not from a manifest.
	Edited bool `json:"edited,omitempty"`
}

// Record is a stored resource.
type Record[S proto.Message] struct {
	Meta
	// Spec has [apikind.Hidden] in place of each credential. It is nil in a corrupt record, and empty for
	// a kind whose handler is a [Loader].
	Spec   S      `json:"-"`
	Sealed []byte `json:"sealed,omitempty"` // the credentials, by path
}

// recordJSON is the stored form of a Record.
type recordJSON struct {
	Meta
	Spec   json.RawMessage `json:"spec"`
	Sealed []byte          `json:"sealed,omitempty"`
}

// MarshalJSON implements [json.Marshaler].
func (r Record[S]) MarshalJSON() ([]byte, error) {
	spec, err := protojson.Marshal(r.Spec)
	if err != nil {
		return nil, err
	}
	return json.Marshal(recordJSON{r.Meta, spec, r.Sealed})
}

// UnmarshalJSON implements [json.Unmarshaler].
func (r *Record[S]) UnmarshalJSON(text []byte) error {
	var stored recordJSON
	err := json.Unmarshal(text, &stored)
	r.Meta, r.Spec, r.Sealed = stored.Meta, newSpec[S](), stored.Sealed
	return cmp.Or(err, protojson.Unmarshal(stored.Spec, r.Spec))
}

func newSpec[S proto.Message]() S {
	var none S
	return none.ProtoReflect().New().Interface().(S)
}

// NewKind declares the stored kind of the resources whose spec is an S.
func NewKind[S proto.Message]() kind.Of[Record[S]] {
	return kind.New[Record[S]](apikind.For(newSpec[S]()).String())
}

// Open returns a copy of the named resource's spec with its credentials.
func (r Record[S]) Open(keys *keyring.Keyring, name string) (S, error) {
	spec, k := proto.CloneOf(r.Spec), apikind.For(r.Spec)
	if !spec.ProtoReflect().IsValid() {
		return spec, errcode.New(errcode.NeedsOperator, "apply it again", "the record of %s is corrupt", k.Ref(name))
	}
	if r.Sealed == nil {
		return spec, nil
	}
	var credentials map[string]string
	text, err := keys.Open(r.Sealed, []byte(k.Ref(name)))
	if err = cmp.Or(err, json.Unmarshal(text, &credentials)); err != nil {
		return spec, fmt.Errorf("cannot decrypt the credentials of %s: %w", k.Ref(name), err)
	}
	apikind.EditCredentials(spec, func(path, _ string) string { return credentials[path] })
	return spec, nil
}

// seal sets r's spec. One without credentials works on a replica that lacks the key.
func (r *Record[S]) seal(ctx context.Context, keys *keyring.Keyring, name string, spec S) (err error) {
	r.Spec, r.Sealed = hide(spec), nil
	if credentials := apikind.Credentials(spec); len(credentials) > 0 {
		text, _ := json.Marshal(credentials) // cannot fail for this type
		r.Sealed, err = keys.Seal(ctx, text, []byte(apikind.For(spec).Ref(name)))
	}
	return err
}

func hide[S proto.Message](spec S) S {
	spec = proto.CloneOf(spec)
	apikind.EditCredentials(spec, func(string, string) string { return apikind.Hidden })
	return spec
}

// Handler holds the rules of one kind. It may also implement [Deleter], [Reporter] and [Loader].
//
// The context of a change has a [table.Txn]. Whatever a handler commits with it is therefore stored
// together with the resource, or not at all. Any other effect belongs in [table.DB.OnCommit].
type Handler[S proto.Message] interface {
	// Apply validates c.Name and c.New, and may put c.New in its canonical form. It is also called if
	// nothing changes, and must then write only to repair something.
	Apply(ctx context.Context, c *Change[S]) error
}

// Deleter is a [Handler] that may refuse a deletion, or has more to delete.
type Deleter[S proto.Message] interface {
	Delete(ctx context.Context, c *Change[S]) error
}

// Reporter is a [Handler] whose resources have a status. Any other resource is always ready.
type Reporter[S proto.Message] interface {
	// ReportStatus sets the state, problems and status of r, which has the given spec.
	ReportStatus(ctx context.Context, spec S, r *pb.Resource) error
}

// Loader is a [Handler] that stores specs itself, as part of other records. Only their [Meta] is stored
// for it.
type Loader[S proto.Message] interface {
	// Names returns the names to list, in any order.
	Names(ctx context.Context) ([]string, error)
	// Load returns a spec in its canonical form, or nil if there is no such resource.
	Load(ctx context.Context, name string) (S, error)
}

// Options modify a change.
type Options struct {
	By      string
	Version *uint64  // if set, the version that the resource must have
	DryRun  bool     // the transaction will not be committed
	Force   bool     // accepts an unsafe change
	Orphan  bool     // a deletion leaves what the resource has created in other systems
	Merge   bool     // see ApplyResourcesRequest
	Exact   bool     // see ApplyResourcesRequest
	Opens   bool     // see ApplyResourcesRequest.opened_services
	Fields  []string // see ApplyResourcesRequest
	Set     string   // see [NextSet]
	// Authorize, if set, may refuse a change after seeing both specs. Either may be a nil pointer.
	Authorize func(ctx context.Context, name string, old, new proto.Message) error
	// Lifted, if set, names the restrictions on access that one spec has and the next lacks. Exact consults it, and so does a deletion.
	Lifted func(before, after proto.Message) []string
}

// Change is the creation, update or deletion of one resource.
type Change[S proto.Message] struct {
	Options
	Name string
	// Old and New are the specs with their credentials. New is nil in a deletion. Old is nil unless the
	// resource exists and is readable.
	Old, New S
	Exists   bool
	Edited   bool // see [Meta]
	// KeepsCredential means that New has a stored credential, which the caller may not know.
	KeepsCredential bool
	// Deleting means that an earlier deletion is unfinished. Applying the resource cancels it.
	Deleting bool
	// Finalize, if a [Deleter] sets it, keeps the record with Meta.Deleting. The feature must then delete it.
	Finalize bool

	result *pb.ResourceResult
}

// Same reports whether the change leaves the spec as it is.
func (c *Change[S]) Same() bool { return c.Exists && !c.Deleting && proto.Equal(c.Old, c.New) }

// Note adds a warning or a consequence to the result. It takes the arguments of [alert.New].
func (c *Change[S]) Note(reason alert.Reason, template string, values ...any) {
	c.Add(alert.New(reason, template, values...))
}

// Add is like Note for existing conditions.
func (c *Change[S]) Add(notes ...alert.Alert) {
	for _, a := range notes {
		c.result.Notes = append(c.result.Notes, wire.ConditionProto(a))
	}
}

// Finished reports that a deletion with Finalize has ended. Call it from [table.DB.OnCommit].
func (c *Change[S]) Finished() { c.result.Action = pb.ResourceResult_ACTION_DELETED }

// CheckDNSLabel returns an error unless the resource's name is a DNS label.
func (c *Change[S]) CheckDNSLabel() error {
	if naming.IsDNSLabel(c.Name) {
		return nil
	}
	return errcode.New(errcode.Invalid, "use up to 63 lower-case letters, digits and hyphens", "invalid name %q", c.Name)
}

// NotFound returns the error for a resource whose spec would be an S.
func NotFound[S proto.Message](name string) error {
	k := apikind.For(newSpec[S]())
	return errcode.New(errcode.NotFound, "to list what exists, run: fairlead get "+k.String(), "%s not found", k.Ref(name))
}
