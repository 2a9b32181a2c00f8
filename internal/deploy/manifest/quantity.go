package manifest

import "k8s.io/apimachinery/pkg/api/resource"

// formatMemory is the inverse of userfile.Size.
func formatMemory(bytes int64) string {
	return emptyIf(resource.NewQuantity(bytes, resource.BinarySI).String(), bytes == 0)
}

// formatCPU is the inverse of userfile.MilliCores.
func formatCPU(milli int64) string {
	return emptyIf(resource.NewMilliQuantity(milli, resource.DecimalSI).String(), milli == 0)
}
