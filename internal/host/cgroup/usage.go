package cgroup

import (
	"errors"

	"github.com/opencontainers/cgroups"
	"github.com/opencontainers/cgroups/fscommon"
)

// WorkingSet returns the memory that counts toward the group's limit, without the cached files that the
// kernel reclaims first, and the processes that it covers. Both are zero if the group does not exist.
func (g Group) WorkingSet() (bytes int64, pids []int) {
	if len(g) == 0 {
		return 0, nil
	}
	usageFile, inactiveKey := "memory.current", "inactive_file"
	if len(g) > 1 { // cgroup v1
		usageFile, inactiveKey = "memory.usage_in_bytes", "total_inactive_file"
	}
	used, usedErr := fscommon.GetCgroupParamUint(g[0], usageFile)
	inactive, inactiveErr := fscommon.GetValueByKey(g[0], "memory.stat", inactiveKey)
	pids, err := cgroups.GetAllPids(g[0])
	if errors.Join(usedErr, inactiveErr, err) != nil {
		return 0, nil
	}
	return int64(used - min(inactive, used)), pids
}
