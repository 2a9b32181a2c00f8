package fleet

// ProblemReason is the reason code of a [HostProblem], and of the alert that the leader raises for it.
type ProblemReason string

// The problems that hosts report.
const (
	ProblemLogsNotMaintained ProblemReason = "LogsNotMaintained" // they cannot be compressed or deleted
	ProblemLogsNotConverted  ProblemReason = "LogsNotConverted"  // those of an earlier release
	ProblemLogsNotExported   ProblemReason = "LogsNotExported"
	ProblemVolumeNearlyFull  ProblemReason = "VolumeNearlyFull" // it is about to reach its limit
	ProblemDiskFilling       ProblemReason = "DiskFilling"      // it is nearly full, or will be
)

// HostProblem is a failure of a host's background work.
type HostProblem struct {
	Reason ProblemReason
	Cause  string
	Volume string // if it concerns one
}
