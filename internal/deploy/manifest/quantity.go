package manifest

import (
	"regexp"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// quantitySyntax excludes negative quantities, and exponents that would take very long to evaluate.
var quantitySyntax = regexp.MustCompile(`^[0-9.]{1,24}([mkMGTP]|[KMGTP]i|[eE][+-]?[0-9]{1,2})?$`)

// ParseMemory returns the number of bytes in a Kubernetes quantity such as "512Mi". Empty means 0.
func ParseMemory(text string) (int64, error) {
	return parseQuantity(text, 0, "use a size such as 512Mi or 2G")
}

// ParseCPU returns the thousandths of a core in a quantity such as "1.5" or "500m". Empty means 0.
func ParseCPU(text string) (int64, error) {
	return parseQuantity(text, resource.Milli, "use a number of cores such as 2, 0.5 or 500m")
}

func parseQuantity(text string, scale resource.Scale, hint string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	if quantitySyntax.MatchString(text) {
		if q, err := resource.ParseQuantity(text); err == nil && q.CmpInt64(1<<52) < 0 {
			return q.ScaledValue(scale), nil
		}
	}
	return 0, naming.Invalidf(hint, "invalid quantity %q", text)
}

// formatMemory is the inverse of ParseMemory.
func formatMemory(bytes int64) string {
	return emptyIf(resource.NewQuantity(bytes, resource.BinarySI).String(), bytes == 0)
}

// formatCPU is the inverse of ParseCPU.
func formatCPU(milli int64) string {
	return emptyIf(resource.NewMilliQuantity(milli, resource.DecimalSI).String(), milli == 0)
}
