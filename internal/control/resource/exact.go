package resource

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// ReasonRestrictionRemoved is the reason of the error for a change that would end a restriction on access, and is not forced.
const ReasonRestrictionRemoved = "RestrictionRemoved"

// checkOthersRestrictions refuses an exact apply that ends a restriction that its set has not declared alone.
// stored describes c.Old.
func (c *Change[S]) checkOthersRestrictions(stored Meta) error {
	if !c.Merge || !c.Exact || c.Force || c.Lifted == nil || !c.Old.ProtoReflect().IsValid() {
		return nil
	}
	ofOthers := c.Lifted(c.withOthersFields(stored), c.New)
	lifted := slices.DeleteFunc(c.Lifted(c.Old, c.New), func(name string) bool { return !slices.Contains(ofOthers, name) })
	if len(lifted) == 0 {
		return nil
	}
	return errcode.New(errcode.Invalid, "state it in the manifest, or add --force",
		"--exact would end %s, which a command or another set of manifests may have set", strings.Join(lifted, " and ")).
		WithReason(ReasonRestrictionRemoved)
}

// checkPrunedRestrictions refuses a deletion that ends a restriction which a command may have set. What another set has
// declared is never pruned.
func (c *Change[S]) checkPrunedRestrictions() error {
	if !c.Edited || c.Force || c.Lifted == nil {
		return nil
	}
	lifted := c.Lifted(c.Old, newSpec[S]())
	if len(lifted) == 0 {
		return nil
	}
	return errcode.New(errcode.Invalid, "keep it in the manifests, or add --force",
		"that would end %s, and a command has changed it since the last apply", strings.Join(lifted, " and ")).WithReason(ReasonRestrictionRemoved)
}

// withOthersFields returns what c.New would be if it changed only the fields that its set alone has declared.
func (c *Change[S]) withOthersFields(stored Meta) S {
	if stored.Edited || c.Set == "" { // any field may be a command's, or come from other standard input
		return c.Old
	}
	spec := proto.CloneOf(c.New)
	for f, v := range c.Old.ProtoReflect().Range {
		sets := stored.Merged[f.JSONName()]
		if len(sets) == 0 || slices.ContainsFunc(sets, func(set string) bool { return !related(set, c.Set) }) {
			spec.ProtoReflect().Set(f, v)
		}
	}
	return spec
}
