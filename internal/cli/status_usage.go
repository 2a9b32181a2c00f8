package cli

import (
	"fmt"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// usageTexts returns CPU and memory in the units of --cpu and --memory, or dashes if u is nil.
func usageTexts(u *fairleadv1.ResourceUsage) (cpu, memory string) {
	if u == nil {
		return "-", "-"
	}
	return fmt.Sprintf("%dm", u.GetMilliCpu()), fmt.Sprintf("%dMi", (u.GetMemoryBytes()+1<<20-1)>>20)
}

// printUsage prints the status line on what all of a workload's instances use, if that is known.
func printUsage(p *printer, u *fairleadv1.ResourceUsage) {
	if cpu, memory := usageTexts(u); u != nil {
		p.line("usage          %s CPU, %s memory", cpu, memory)
	}
}

// insertUsageColumns adds CPU and MEMORY before the last column of a table of instances, if any has been
// measured. It returns the new header.
func insertUsageColumns(header string, rows [][]string, instances []*fairleadv1.InstanceStatus) string {
	if !slices.ContainsFunc(instances, func(i *fairleadv1.InstanceStatus) bool { return i.GetUsage() != nil }) {
		return header
	}
	for i, row := range rows {
		cpu, memory := usageTexts(instances[i].GetUsage())
		rows[i] = slices.Insert(row, len(row)-1, cpu, memory)
	}
	last := strings.LastIndexByte(header, ' ')
	return header[:last] + " CPU MEMORY" + header[last:]
}
