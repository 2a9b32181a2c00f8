package resource

import (
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// KindMember holds the set of manifests that created a workload or secret, by KIND/NAME. A resource has
// that in its [Meta].
var KindMember = kind.New[string]("set-member")

// The kinds of members that are not resources.
const (
	WorkloadMember = "Workload" // a service, pool or job
	SecretMember   = "Secret"
)

// Forget returns the write that takes a workload or secret out of its set. Commit it with its deletion.
func Forget(kind, name string) store.Write { return records.Removal(KindMember, kind+"/"+name) }

// InSet reports whether the set named member, which is a path, is set or is below it.
func InSet(member, set string) bool { return set != "" && strings.HasPrefix(member+"/", set+"/") }

// NextSet returns the set that may prune an object after the set applied has written it. Only the set
// that created an object may, and none may once an unrelated set has declared it too.
func NextSet(current, applied string, created bool) string {
	switch {
	case created, InSet(current, applied):
		return applied
	case applied == "", InSet(applied, current):
		return current
	}
	return ""
}

// related reports whether two sets can have a manifest in common.
func related(a, b string) bool { return a == b || InSet(a, b) || InSet(b, a) }
