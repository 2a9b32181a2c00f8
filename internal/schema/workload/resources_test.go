package workload

import (
	"testing"
)

func TestResources_RejectsInvalidLimits(t *testing.T) {
	for _, r := range []Resources{
		{MemoryBytes: 512}, // the unit was forgotten
		{MemoryBytes: 1 << 62},
		{MemoryBytes: 1 << 30, MemoryRequestBytes: 2 << 30},
		{MemoryRequestBytes: -1},
		{MilliCPU: -1},
		{MilliCPU: 500, MilliCPURequest: 600},
		{MaxProcesses: -1},
	} {
		if (Template{Command: []string{"web"}, Resources: r}).Validate() == nil {
			t.Errorf("%+v was accepted", r)
		}
	}
}
