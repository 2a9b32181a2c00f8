package workload

import (
	"cmp"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Bounds of resource limits.
const (
	minMemoryBytes = 4 << 20
	maxMemoryBytes = 64 << 40
	maxMilliCPU    = 4096 * 1000
	maxProcesses   = 4 << 20 // the kernel's limit
)

// Limited reports whether any limit is set.
func (r Resources) Limited() bool { return r.MemoryBytes > 0 || r.MilliCPU > 0 || r.MaxProcesses > 0 }

// Capacity is an amount of the resources that placement accounts for.
type Capacity struct {
	MemoryBytes int64
	MilliCPU    int64 // thousandths of a core
}

// Plus returns c with n times o added.
func (c Capacity) Plus(n int, o Capacity) Capacity {
	return Capacity{c.MemoryBytes + int64(n)*o.MemoryBytes, c.MilliCPU + int64(n)*o.MilliCPU}
}

// IsZero reports whether c is nothing.
func (c Capacity) IsZero() bool { return c == Capacity{} }

// reserved returns what one container or process reserves. A CPU limit reserves nothing, because an instance
// that lacks CPU is only slower.
func (r Resources) reserved() Capacity {
	return Capacity{cmp.Or(r.MemoryRequestBytes, r.MemoryBytes), r.MilliCPURequest}
}

// Reserved returns what each instance reserves on its host: the sum for the containers that run together, or
// more if an init container needs more.
func (t Template) Reserved() Capacity {
	var sidecars, initPeak Capacity
	for _, s := range t.Sidecars {
		if sum := sidecars.Plus(1, s.Resources.reserved()); s.Init {
			initPeak = larger(initPeak, sum)
		} else {
			sidecars = sum
		}
	}
	return larger(initPeak, sidecars.Plus(1, t.Resources.reserved()))
}

func larger(a, b Capacity) Capacity {
	return Capacity{max(a.MemoryBytes, b.MemoryBytes), max(a.MilliCPU, b.MilliCPU)}
}

func (r Resources) validate() error {
	switch {
	case r.MemoryBytes != 0 && (r.MemoryBytes < minMemoryBytes || r.MemoryBytes > maxMemoryBytes):
		return naming.Invalidf("use a size with a unit, such as 512Mi or 2Gi",
			"invalid memory limit of %d bytes: must be between 4Mi and 64Ti", r.MemoryBytes)
	case r.MemoryRequestBytes < 0 || r.MemoryRequestBytes > cmp.Or(r.MemoryBytes, maxMemoryBytes):
		return naming.Invalidf("lower the request or raise the limit",
			"invalid memory request %s: must be positive and at most the limit", FormatMemory(r.MemoryRequestBytes))
	case r.MilliCPU < 0 || r.MilliCPU > maxMilliCPU:
		return naming.Invalidf("use a number of cores, such as 2 or 500m", "invalid CPU limit %dm", r.MilliCPU)
	case r.MilliCPURequest < 0 || r.MilliCPURequest > cmp.Or(r.MilliCPU, maxMilliCPU):
		return naming.Invalidf("lower the request or raise the limit",
			"invalid CPU request %dm: must be positive and at most the limit", r.MilliCPURequest)
	case r.MaxProcesses < 0 || r.MaxProcesses > maxProcesses:
		return naming.Invalidf("", "invalid process limit %d: must be between 1 and %d", r.MaxProcesses, maxProcesses)
	}
	return nil
}

func (t Template) checkHostSelector() error {
	if err := naming.CheckLabels(t.HostSelector); err != nil {
		return fmt.Errorf("invalid host selector: %w", err)
	}
	return nil
}

// FormatMemory formats a number of bytes as whole mebibytes, such as "512Mi".
func FormatMemory(bytes int64) string { return fmt.Sprintf("%dMi", bytes>>20) }
