package resource

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Registry holds the handlers of all kinds. It is safe for concurrent use once they are registered.
type Registry struct {
	DB      *table.DB
	Keyring *keyring.Keyring

	kinds map[*apikind.Kind]Kind
}

// Kind gives access to the resources of one kind. Apply and Delete need a context with a [table.Txn].
type Kind interface {
	// Names returns the sorted names of the resources.
	Names(ctx context.Context) ([]string, error)
	// Get returns a resource with its credentials hidden, or an errcode.NotFound error.
	Get(ctx context.Context, name string, withStatus bool) (*pb.Resource, error)
	Apply(ctx context.Context, name string, spec proto.Message, o Options) (*pb.ResourceResult, error)
	Delete(ctx context.Context, name string, o Options) (*pb.ResourceResult, error)
	// Members returns the names of the resources that a set of manifests has created.
	Members(ctx context.Context, set string) ([]string, error)
}

// Register adds the handler of a kind that [NewKind] has declared.
func Register[S proto.Message](r *Registry, stored kind.Of[Record[S]], h Handler[S]) {
	if r.kinds == nil {
		r.kinds = map[*apikind.Kind]Kind{}
	}
	k := &typedKind[S]{Registry: r, info: apikind.For(newSpec[S]()), stored: stored, handler: h}
	k.loader, _ = h.(Loader[S])
	r.kinds[k.info] = k
}

// Kind returns nil if the kind has no handler.
func (r *Registry) Kind(k *apikind.Kind) Kind { return r.kinds[k] }

type typedKind[S proto.Message] struct {
	*Registry
	info    *apikind.Kind
	stored  kind.Of[Record[S]]
	handler Handler[S]
	loader  Loader[S] // nil if the spec is in the record
}

// object is a resource as it was read.
type object[S proto.Message] struct {
	Record[S]
	version uint64
	exists  bool
	corrupt error
}

func (k *typedKind[S]) read(ctx context.Context, name string) (o object[S], err error) {
	if records.Key(k.stored, name).Validate() != nil || k.info.GetSingleton() && name != apikind.Singleton {
		return o, errcode.New(errcode.Invalid, "", "invalid name %.80q for the kind %s", name, k.info.GetName())
	}
	o.Record, o.version, _, o.corrupt = records.Get(ctx, k.DB, k.stored, name)
	if o.exists, err = o.version != 0, records.IgnoreCorrupt(o.corrupt); err != nil || k.loader == nil {
		return o, err
	}
	o.Spec, o.corrupt = k.loader.Load(ctx, name)
	if o.exists = o.corrupt != nil || o.Spec.ProtoReflect().IsValid(); !o.exists {
		o.Meta = Meta{}
	}
	return o, records.IgnoreCorrupt(o.corrupt)
}

func (k *typedKind[S]) Names(ctx context.Context) (names []string, err error) {
	if k.loader != nil {
		names, err = k.loader.Names(ctx)
		return slices.Compact(slices.Sorted(slices.Values(names))), err
	}
	docs, _, err := k.DB.List(ctx, store.Query{Kind: k.stored.Name})
	for _, d := range docs {
		names = append(names, d.Name)
	}
	return names, err
}

func (k *typedKind[S]) Members(ctx context.Context, set string) (names []string, _ error) {
	docs, _, err := k.DB.List(ctx, store.Query{Kind: k.stored.Name})
	for _, d := range docs {
		if r, _ := k.stored.Decode(d.Body); InSet(r.Set, set) && !r.Deleting {
			names = append(names, d.Name)
		}
	}
	return names, err
}

func (k *typedKind[S]) Get(ctx context.Context, name string, withStatus bool) (*pb.Resource, error) {
	o, err := k.read(ctx, name)
	if err != nil || !o.exists {
		return nil, cmp.Or(err, NotFound[S](name))
	}
	if o.corrupt != nil {
		o.Spec = newSpec[S]()
	} else if k.loader != nil { // a record has them hidden already
		o.Spec = hide(o.Spec)
	}
	r := apikind.New(name, o.Spec)
	r.Version, r.UpdatedBy, r.UpdatedAt, r.Set = &o.version, o.By, wire.TimestampProto(o.At), o.Set
	switch d, reports := k.handler.(Reporter[S]); {
	case o.corrupt != nil:
		r.State = pb.Resource_STATE_FAILING
		r.Problems = []*pb.IntegrationProblem{{Reason: ReasonCorrupt, Message: o.corrupt.Error(), Remedy: "apply it again, or delete it"}}
	case withStatus:
		if r.State = pb.Resource_STATE_READY; reports {
			err = d.ReportStatus(ctx, o.Spec, r)
		}
	}
	if o.Deleting {
		r.State = pb.Resource_STATE_DELETING
	}
	return r, err
}

// ReasonCorrupt is the reason of the problem of a resource whose record cannot be read.
const ReasonCorrupt = "UnreadableRecord"

// begin reads a resource for a change, and makes the transaction depend on its version.
func (k *typedKind[S]) begin(ctx context.Context, name string, opts Options) (*Change[S], object[S], error) {
	o, err := k.read(ctx, name)
	if err != nil {
		return nil, o, err
	}
	version := o.version
	if !o.exists { // its metadata may remain if it was deleted as part of another record
		version = 0
	}
	if opts.Version != nil && *opts.Version != version {
		by := "deleted"
		if !o.At.IsZero() {
			by = fmt.Sprintf("changed by %s at %s", cmp.Or(o.By, "unknown"), o.At.Format(time.RFC3339))
		} else if o.exists {
			by = "changed"
		}
		return nil, o, &errcode.Error{
			Code: errcode.Conflict, Reason: apikind.ReasonStaleVersion, Hint: "get it again, and repeat the change",
			Message: fmt.Sprintf("it was %s, so its version is %d and not %d", by, version, *opts.Version),
		}
	}
	c := &Change[S]{Options: opts, Name: name, Exists: o.exists, Edited: o.Edited, Deleting: o.Deleting}
	c.result = &pb.ResourceResult{Kind: k.info.GetName(), Name: name}
	if old, err := o.Open(k.Keyring, name); err == nil && o.corrupt == nil { // an unreadable spec is replaced
		c.Old = old
	}
	var tx records.Tx
	tx.RequireVersion(k.stored, name, o.version)
	return c, o, tx.Commit(ctx, k.DB)
}

func (c *Change[S]) authorize(ctx context.Context) error {
	if c.Authorize == nil {
		return nil
	}
	return c.Authorize(ctx, c.Name, c.Old, c.New)
}

func (k *typedKind[S]) Apply(ctx context.Context, name string, spec proto.Message, opts Options) (*pb.ResourceResult, error) {
	c, o, err := k.begin(ctx, name, opts)
	if err != nil {
		return nil, err
	}
	next := Record[S]{Meta: Meta{By: opts.By, At: time.Now().UTC(), Merged: o.Merged, Edited: true}, Spec: newSpec[S]()}
	if c.New = proto.Clone(spec).(S); len(opts.Fields) > 0 {
		if err := keepOtherFields(c.New.ProtoReflect(), c.Old.ProtoReflect(), opts); err != nil {
			return nil, err
		}
	} else if opts.Merge && opts.Exact {
		next.Merged, next.Edited = merge(c.New.ProtoReflect(), newSpec[S]().ProtoReflect(), nil, opts.Set), false
	} else if opts.Merge {
		next.Merged = merge(c.New.ProtoReflect(), c.Old.ProtoReflect(), o.Merged, opts.Set)
		next.Edited = o.Edited && !proto.Equal(c.New, spec) // it has kept other fields
		for _, field := range slices.Sorted(maps.Keys(next.Merged)) {
			isOwn := func(set string) bool { return related(set, opts.Set) }
			if sets := next.Merged[field]; len(sets) > 1 || slices.ContainsFunc(o.Merged[field], isOwn) && !isOwn(sets[0]) {
				sets = wire.MapSlice(sets, func(set string) string { return cmp.Or(set, "an apply without a set") })
				c.Note("DeclaredTwice", "{field} is declared by {sets}. The last value applied stays until none of them declares it.", field, sets)
			}
		}
	}
	if err := cmp.Or(c.restoreCredentials(), c.authorize(ctx)); err != nil {
		return nil, err
	}
	commits := k.DB.Staged(ctx)
	if err := k.handler.Apply(ctx, c); err != nil {
		return nil, err
	}
	if err := c.checkOthersRestrictions(o.Meta); err != nil {
		return nil, err
	}
	// A service that exists has settings, even if nobody has made any.
	created := !o.exists || o.version == 0 && o.corrupt == nil && proto.Size(c.Old) == 0
	switch c.result.Changes = diff(c.Old, c.New); {
	case c.Same() && commits == k.DB.Staged(ctx):
		c.result.Action, c.result.Version, created = pb.ResourceResult_ACTION_UNCHANGED, o.version, false
		next.By, next.At = cmp.Or(o.By, next.By), cmp.Or(o.At, next.At)
		next.Edited = next.Edited && o.Edited
	case o.exists:
		c.result.Action = pb.ResourceResult_ACTION_UPDATED
	default:
		c.result.Action = pb.ResourceResult_ACTION_CREATED
	}
	next.Set = NextSet(o.Set, opts.Set, created)
	sameOwners := next.Set == o.Set && next.Edited == o.Edited && maps.EqualFunc(next.Merged, o.Merged, slices.Equal)
	if c.result.Action == pb.ResourceResult_ACTION_UNCHANGED && sameOwners {
		return c.result, nil
	}
	if c.result.Version = 0; k.loader == nil {
		err = next.seal(ctx, k.Keyring, name, c.New)
	}
	return c.result, cmp.Or(err, k.write(ctx, name, &next))
}

func (k *typedKind[S]) Delete(ctx context.Context, name string, opts Options) (*pb.ResourceResult, error) {
	c, o, err := k.begin(ctx, name, opts)
	if err != nil || !o.exists {
		return nil, cmp.Or(err, NotFound[S](name))
	}
	if err := cmp.Or(c.authorize(ctx), c.checkPrunedRestrictions()); err != nil {
		return nil, err
	}
	if d, ok := k.handler.(Deleter[S]); ok {
		if err := d.Delete(ctx, c); err != nil {
			return nil, err
		}
	}
	if c.result.Action = pb.ResourceResult_ACTION_DELETED; !c.Finalize {
		return c.result, k.write(ctx, name, nil)
	}
	c.result.Action, o.By, o.At, o.Deleting = pb.ResourceResult_ACTION_DELETING, opts.By, time.Now().UTC(), true
	return c.result, k.write(ctx, name, &o.Record)
}

// write stores or deletes a record whose version begin has checked.
func (k *typedKind[S]) write(ctx context.Context, name string, r *Record[S]) error {
	var tx records.Tx
	// The metadata of a spec that is stored elsewhere must not keep that from using the disk's reserve.
	if tx.Essential = k.loader != nil; r == nil {
		tx.Add(records.Removal(k.stored, name))
	} else {
		records.Overwrite(&tx, k.stored, name, *r)
	}
	return tx.Commit(ctx, k.DB)
}

// merge copies to spec the top-level fields of old that it omits, except those that its set, and no other,
// has declared. owners maps fields to their sets. merge returns their sets afterwards.
func merge(spec, old protoreflect.Message, owners map[string][]string, set string) map[string][]string {
	merged := map[string][]string{}
	others := func(f protoreflect.FieldDescriptor) []string {
		return slices.DeleteFunc(slices.Clone(owners[f.JSONName()]), func(s string) bool { return related(s, set) || !old.Has(f) })
	}
	for f := range spec.Range {
		merged[f.JSONName()] = slices.Sorted(slices.Values(append(others(f), set)))
	}
	for f, v := range proto.Clone(old.Interface()).ProtoReflect().Range {
		if spec.Has(f) || f.ContainingOneof() != nil && spec.WhichOneof(f.ContainingOneof()) != nil {
			continue
		}
		if sets := others(f); len(sets) > 0 {
			merged[f.JSONName()] = sets
		} else if len(owners[f.JSONName()]) > 0 {
			continue
		}
		spec.Set(f, v)
	}
	return merged
}

// ReasonCredentialMissing is the reason of the error for a hidden credential that has no stored value.
const ReasonCredentialMissing = "CredentialMissing"

// restoreCredentials replaces the hidden credentials in c.New with those of c.Old.
func (c *Change[S]) restoreCredentials() (err error) {
	stored := apikind.Credentials(c.Old)
	apikind.EditCredentials(c.New, func(path, value string) string {
		if value == apikind.Hidden && stored[path] == "" {
			err = &errcode.Error{
				Code: errcode.Invalid, Reason: ReasonCredentialMissing, Hint: "give its value, or set the variable that the manifest names",
				Message: "the credential " + path + " has no stored value to keep",
			}
		} else if value == apikind.Hidden {
			c.KeepsCredential = true
			return stored[path]
		}
		return value
	})
	return err
}

// diff returns the fields that differ, with credentials hidden.
func diff(old, spec proto.Message) (changes []*pb.FieldChange) {
	old, spec, labels := withoutSameElements(old.ProtoReflect(), spec.ProtoReflect())
	before, after := apikind.Fields(old), apikind.Fields(spec)
	shownBefore, shownAfter := before, after
	if len(apikind.Credentials(old))+len(apikind.Credentials(spec)) > 0 {
		shownBefore, shownAfter = apikind.Fields(hide(old)), apikind.Fields(hide(spec))
	}
	paths := maps.Clone(before)
	maps.Copy(paths, after)
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		if before[path] != after[path] {
			changes = append(changes, &pb.FieldChange{Field: path + labels[path], Old: shownBefore[path], New: shownAfter[path]})
		}
	}
	return changes
}

// longList is the length above which a diff shows only the part of a list that has changed.
const longList = 20

// withoutSameElements returns shallow copies of two specs, whose long lists of messages lack the first and last
// elements that they have in common. labels says where the rest of each such list starts, as in "[7:]".
func withoutSameElements(a, b protoreflect.Message) (_, _ proto.Message, labels map[string]string) {
	copies, labels := [2]protoreflect.Message{a.New(), b.New()}, map[string]string{}
	for i, m := range []protoreflect.Message{a, b} {
		for f, v := range m.Range {
			copies[i].Set(f, v)
		}
	}
	for f := range a.Range {
		if !f.IsList() || f.Message() == nil || min(a.Get(f).List().Len(), b.Get(f).List().Len()) <= longList {
			continue
		}
		x, y := a.Get(f).List(), b.Get(f).List()
		same := func(i, j int) bool {
			return proto.Equal(x.Get(i).Message().Interface(), y.Get(j).Message().Interface())
		}
		first, last, shorter := 0, 0, min(x.Len(), y.Len())
		for first < shorter && same(first, first) {
			first++
		}
		for first+last < shorter && same(x.Len()-1-last, y.Len()-1-last) {
			last++
		}
		for i, list := range []protoreflect.List{x, y} {
			copies[i].Clear(f)
			for j := first; j < list.Len()-last; j++ {
				copies[i].Mutable(f).List().Append(list.Get(j))
			}
		}
		labels[f.JSONName()] = fmt.Sprintf("[%d:]", first)
	}
	return copies[0].Interface(), copies[1].Interface(), labels
}
