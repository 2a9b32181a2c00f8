package driver

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Capabilities returns those of [workload.DefaultCapabilities] that a container does not drop.
func Capabilities(c workload.Container) []string {
	return slices.DeleteFunc(slices.Clone(workload.DefaultCapabilities), func(name string) bool {
		return slices.ContainsFunc(c.DropCapabilities, func(dropped string) bool {
			dropped = strings.TrimPrefix(strings.ToUpper(dropped), "CAP_")
			return dropped == name || dropped == "ALL"
		})
	})
}
