package daemon

import (
	"os"
	"runtime/debug"
)

// gcPercent trades memory for tail latency. The live heap is small, so at the default of 100 a busy
// gateway collects often enough for GC assists to dominate its slowest requests (see
// bench/RESULTS.md). releaseMemory keeps idle usage low.
const gcPercent = 400

// tuneMemory applies gcPercent unless GOGC is set.
func tuneMemory() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
}

// releaseMemory returns memory used during startup to the OS.
func releaseMemory() { debug.FreeOSMemory() }
