package daemon

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// gcPercent is the default GOGC value. It trades memory for tail latency: at Go's default of 100,
// garbage collection dominates a busy gateway's slowest requests (see bench/RESULTS.md).
const gcPercent = 400

// controlGCPercent is the default GOGC value of a control plane that runs without a gateway.
const controlGCPercent = 100

// agentGCPercent is the default GOGC value of an agent, which runs on every machine and proxies no
// requests.
const agentGCPercent = 25

// gcHeadroom is the most garbage that a role's percentage allows, and the live size from which a heap is large.
const gcHeadroom = 64 << 20

// heapLimits says how many bytes of garbage a heap may hold.
type heapLimits struct {
	// background starts a collection that delays no goroutine. It is zero if the runtime's pacing is enough.
	background uint64
	// target is the runtime's own. Near it, goroutines that allocate must help to collect. In a large heap, that delays
	// withdrawals and requests by up to a second.
	target uint64
}

func heapLimitsFor(rolePercent int, live uint64) heapLimits {
	garbage := min(live*uint64(rolePercent)/100, max(gcHeadroom, live/3))
	if live <= gcHeadroom {
		return heapLimits{target: garbage}
	}
	return heapLimits{background: garbage, target: 3 * garbage}
}

var (
	roleGCPercent atomic.Int64
	followHeap    = sync.OnceFunc(adjustGCPercent)
)

// setGCPercent sets the garbage collector's target for a small heap, unless GOGC does.
func setGCPercent(percent int) {
	if os.Getenv("GOGC") == "" {
		roleGCPercent.Store(int64(percent))
		debug.SetGCPercent(percent)
		followHeap()
	}
}

// adjustGCPercent sets the garbage collector's target for the live heap, now and after every collection.
func adjustGCPercent() {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
	metrics.Read(samples)
	live := max(samples[0].Value.Uint64(), 1<<20)
	limits := heapLimitsFor(int(roleGCPercent.Load()), live)
	if limits.background > 0 {
		collectInBackground()
	}
	if want := (100*limits.target + live/2) / live; want != samples[1].Value.Uint64() {
		debug.SetGCPercent(int(want))
	}
	runtime.AddCleanup(new(*byte), func(struct{}) { adjustGCPercent() }, struct{}{})
}

// collectInBackground enforces [heapLimits.background] from now on.
var collectInBackground = sync.OnceFunc(func() {
	go func() {
		samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}}
		for range time.Tick(250 * time.Millisecond) {
			metrics.Read(samples)
			live, all := samples[0].Value.Uint64(), samples[1].Value.Uint64()
			if limit := heapLimitsFor(int(roleGCPercent.Load()), live).background; limit > 0 && all > live+limit {
				runtime.GC()
			}
		}
	}()
})

func releaseStartupMemory() { debug.FreeOSMemory() }
