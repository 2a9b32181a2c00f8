package api

import (
	"cmp"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Usage reports the CPU and memory that hosts have recently measured.
type Usage interface {
	// InstanceUsage returns nil if there is no measurement.
	InstanceUsage(host, id string) *fairleadv1.ResourceUsage
	// WorkloadUsage returns the sum for the named workload, or for each if the name is empty.
	WorkloadUsage(name string) map[string]*fairleadv1.ResourceUsage
}

type noUsage struct{}

func (noUsage) InstanceUsage(_, _ string) *fairleadv1.ResourceUsage       { return nil }
func (noUsage) WorkloadUsage(string) map[string]*fairleadv1.ResourceUsage { return nil }

// hostUsage returns the sum over a host's instances and tasks, or nil if none has been measured.
func hostUsage(usage Usage, host string, report fleet.HostState) (sum *fairleadv1.ResourceUsage) {
	for _, i := range slices.Concat(report.Instances, report.Tasks) {
		if u := usage.InstanceUsage(host, i.ID); u != nil {
			sum = cmp.Or(sum, &fairleadv1.ResourceUsage{})
			sum.MilliCpu += u.GetMilliCpu()
			sum.MemoryBytes += u.GetMemoryBytes()
		}
	}
	return sum
}

// instanceLimits returns the CPU and memory limits of a whole instance. It has a limit only if each of its
// long-running containers does.
func instanceLimits(t workload.Template) workload.Resources {
	add := func(a, b int64) int64 {
		if a == 0 || b == 0 {
			return 0
		}
		return a + b
	}
	total := workload.Resources{MilliCPU: t.Resources.MilliCPU, MemoryBytes: t.Resources.MemoryBytes}
	for _, s := range t.Sidecars {
		if !s.Init {
			total.MilliCPU, total.MemoryBytes = add(total.MilliCPU, s.Resources.MilliCPU), add(total.MemoryBytes, s.Resources.MemoryBytes)
		}
	}
	return total
}
