package driver

import (
	"fmt"
	"syscall"
)

// Exit describes how an instance ended.
type Exit struct {
	Code   int            // the main process's exit code, if Signal is zero
	Signal syscall.Signal // the signal that ended the main process
	// GraceExpired is set if processes were killed because they outlasted the grace period.
	GraceExpired bool
	// OutOfMemory is set by the owner of the instance's cgroups if it exceeded its memory limit.
	OutOfMemory bool
	// Unknown is set if no status was recorded, because the shim was killed or the machine restarted.
	Unknown bool
	// Detail optionally explains the exit, for display.
	Detail string
}

// String returns a short status such as "exit status 7".
func (e Exit) String() string {
	switch {
	case e.OutOfMemory:
		return "out of memory"
	case e.Unknown:
		return "unknown (the shim was killed)"
	case e.GraceExpired:
		return "killed after the grace period"
	case e.Signal != 0:
		return "signal: " + e.Signal.String()
	default:
		return fmt.Sprintf("exit status %d", e.Code)
	}
}
