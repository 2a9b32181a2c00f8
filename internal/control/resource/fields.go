package resource

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// keepOtherFields gives the fields of spec that opts does not list their values in old.
func keepOtherFields(spec, old protoreflect.Message, opts Options) error {
	given := proto.Clone(spec.Interface()).ProtoReflect()
	proto.Reset(spec.Interface())
	proto.Merge(spec.Interface(), old.Interface())
	for _, path := range opts.Fields {
		if opts.Merge || !copyField(spec, given, path) {
			return errcode.New(errcode.Invalid, "list fields of the spec, such as health or health.ramp, and do not set merge", "invalid field %.80q", path)
		}
	}
	return nil
}

// copyField copies or clears the field at a path of JSON names. It returns false if there is no such field.
func copyField(to, from protoreflect.Message, path string) bool {
	name, rest, nested := strings.Cut(path, ".")
	f := to.Descriptor().Fields().ByJSONName(name)
	switch {
	case f == nil, nested && (f.Message() == nil || f.Cardinality() == protoreflect.Repeated):
		return false
	case nested && !to.Has(f) && !from.Has(f): // the path is checked without creating its parent
		return copyField(to.NewField(f).Message(), from.Get(f).Message(), rest)
	case nested:
		return copyField(to.Mutable(f).Message(), from.Get(f).Message(), rest)
	case from.Has(f):
		to.Set(f, from.Get(f))
	default:
		to.Clear(f)
	}
	return true
}
