package service

import (
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// KindUserNumber holds the holder of each [workload.UserNumber], by its index, and the cluster's random ID under
// UserNumberCluster. They are never deleted, because files outlive their workloads.
var KindUserNumber, UserNumberCluster = kind.New[UserNumberHolder]("user-number"), "cluster"

// UserNumberHolder is the workload that has, or last had, a [workload.UserNumber].
type UserNumberHolder struct {
	Workload string `json:"workload"`
	Creator  string `json:"creator"`
	ID       string `json:"id"` // see [workload.UserNumber.Holder]; it stays when the number is reused
}

// This file keeps workloads off the hosts that cannot confine them: those that would run a deployer's process as their
// own user, and those that would ignore resource limits.

// UserNumberChosenBy returns n for a workload whose code author has replaced with t.
func UserNumberChosenBy(n workload.UserNumber, author Author, t workload.Template) workload.UserNumber {
	if author.Unprivileged && t.HostChoosesUser() {
		n.NeedsIsolation = true
	}
	return n
}
