package process

import (
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/procfs"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// clockTick is the unit of the times in /proc/PID/stat, on every architecture that Go supports.
const clockTick = 10 * time.Millisecond

// Processes implements [driver.Instance]. The shim adopts orphans, so the processes are its descendants, and
// the time of one that has exited is part of the time of whichever process reaped it.
func (inst *Instance) Processes() (pids []int, cpuTime time.Duration) {
	root, err := Stat(inst.status.ShimPID)
	if err != nil {
		return nil, 0
	}
	cpuTime = root.reapedTime
	for _, child := range shim.Children(root.PID) {
		if slices.Contains(inst.status.Helpers, child) {
			continue
		}
		for _, pid := range withDescendants(child) {
			if p, err := Stat(pid); err == nil {
				pids, cpuTime = append(pids, pid), cpuTime+p.ownTime+p.reapedTime
			}
		}
	}
	return pids, cpuTime
}

// ResidentBytes returns the memory of some processes, in which a page that they share counts once. For
// several processes, it takes time in proportion to their size.
func ResidentBytes(pids []int) (total int64) {
	for _, pid := range pids {
		if len(pids) > 1 {
			if bytes, err := proportionalBytes(pid); err == nil {
				total += bytes
				continue
			}
		}
		if p, err := Stat(pid); err == nil { // unlike the page tables, this is readable for any user's process
			total += p.residentPages * int64(os.Getpagesize())
		}
	}
	return total
}

func proportionalBytes(pid int) (int64, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	rollup, err := p.ProcSMapsRollup()
	return int64(rollup.Pss), err
}

// parseUsage reads the times and the size from the fields of /proc/PID/stat that follow the name.
func (i *Info) parseUsage(fields []string) {
	number := func(index int) (n int64) {
		if index < len(fields) {
			n, _ = strconv.ParseInt(fields[index], 10, 64) // only statistics depend on it
		}
		return n
	}
	i.ownTime = time.Duration(number(11)+number(12)) * clockTick
	i.reapedTime = time.Duration(number(13)+number(14)) * clockTick
	i.residentPages = number(21)
}
