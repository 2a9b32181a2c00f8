package service

import (
	"github.com/fairlead-platform/fairlead/internal/base/kind"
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
