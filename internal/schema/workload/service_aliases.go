package workload

import (
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Limits that keep a [fleet.Attachment] within [fleet.MaxAttachmentBytes].
const (
	maxServiceAliases = 128
	maxAliasBytes     = 253
)

func (t Template) checkServiceAliases() error {
	if n := len(t.ServiceAliases); n > maxServiceAliases {
		return naming.Invalidf("", "too many service aliases: %d (the limit is %d)", n, maxServiceAliases)
	}
	for _, alias := range slices.Sorted(maps.Keys(t.ServiceAliases)) {
		isInvalid := func(label string) bool { return !naming.IsDNSLabel(strings.ReplaceAll(label, "_", "x")) }
		if len(alias) > maxAliasBytes || slices.ContainsFunc(strings.Split(alias, "."), isInvalid) {
			return naming.Invalidf("use a host name in lower case, which may have underscores", "invalid service alias %.80q", alias)
		}
		if err := naming.CheckServiceName(t.ServiceAliases[alias]); err != nil {
			return err
		}
	}
	return nil
}
