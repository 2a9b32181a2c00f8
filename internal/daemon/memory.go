package daemon

import (
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// followMemoryLimit makes the garbage collector keep the process below 90% of its cgroup's memory limit, unless
// GOMEMLIMIT sets another. Otherwise the kernel could kill the process for memory that a collection would have freed.
func followMemoryLimit(log *slog.Logger) {
	if _, err := memlimit.Set(); err != nil {
		log.Debug("cannot read the memory limit of this process", "error", err)
	}
}

// gcPercent is the default GOGC value. It trades memory for tail latency: at Go's default of 100,
// garbage collection dominates a busy gateway's slowest requests (see bench/RESULTS.md).
const gcPercent = 400

// controlGCPercent is the default GOGC value of a control plane that runs without a gateway.
const controlGCPercent = 100

// agentGCPercent is the default GOGC value of an agent, which runs on every machine and proxies no
// requests.
const agentGCPercent = 25

// Between collections, a large heap may grow by gcHeadroom bytes or by minGCPercent, whichever is more, but never by more
// than the role's GOGC.
const (
	gcHeadroom   = 64 << 20
	minGCPercent = 100
)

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
	live := samples[0].Value.Uint64()
	want := gcPercentFor(int(roleGCPercent.Load()), live)
	if live > gcHeadroom {
		want *= 2
		collectEarly()
	}
	if uint64(want) != samples[1].Value.Uint64() {
		debug.SetGCPercent(want)
	}
	runtime.AddCleanup(new(*byte), func(struct{}) { adjustGCPercent() }, struct{}{})
}

// collectEarly starts to collect a large heap whenever it has grown by 0.8 of its percentage, long before the runtime's target.
// Near its target, the runtime makes goroutines that allocate do the collection, which delays withdrawals and requests
// by up to a second. Far from it, the work stays in the background.
var collectEarly = sync.OnceFunc(func() {
	go func() {
		samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"}}
		for range time.Tick(250 * time.Millisecond) {
			metrics.Read(samples)
			live, all := samples[0].Value.Uint64(), samples[1].Value.Uint64()
			if live > gcHeadroom && all > live+live*uint64(gcPercentFor(int(roleGCPercent.Load()), live))/125 {
				runtime.GC()
			}
		}
	}()
})

func gcPercentFor(rolePercent int, liveBytes uint64) int {
	return min(rolePercent, max(minGCPercent, int(100*gcHeadroom/max(liveBytes, 1<<20))))
}

func releaseStartupMemory() { debug.FreeOSMemory() }
