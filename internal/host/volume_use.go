package host

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	// quickMeasurement is the longest measurement that a request waits for, once there is an earlier result.
	quickMeasurement = 500 * time.Millisecond
	// measurementRest is how many times its duration must pass before a slow measurement is repeated.
	measurementRest    = 10
	measurementTimeout = time.Hour
	// remeasureInterval is the greatest age of the size of a managed volume.
	remeasureInterval = time.Hour
	// nearlyFullPercent is the share of its limit from which a volume is a problem.
	nearlyFullPercent = 90
)

// sizeCache reports the sizes of directories quickly, however many files they have. It is safe for concurrent use.
type sizeCache struct {
	measure func(ctx context.Context, dir string) (int64, error)

	mu    sync.Mutex
	byDir map[string]*directorySize
}

// directorySize is guarded by sizeCache.mu.
type directorySize struct {
	dir     os.FileInfo // an import replaces it
	bytes   int64
	at      time.Time // when bytes was measured; zero before the first success
	took    time.Duration
	err     error         // of the last measurement
	running chan struct{} // closed when the last measurement has ended
}

func newSizeCache() *sizeCache {
	return &sizeCache{measure: container.DirectorySize, byDir: map[string]*directorySize{}}
}

// size returns the present size of dir if that is quick, and otherwise the last one. A measurement outlasts ctx.
func (c *sizeCache) size(ctx context.Context, dir string) (int64, error) {
	info, err := os.Stat(dir)
	if err != nil {
		return 0, err
	}
	c.mu.Lock()
	s := c.byDir[dir]
	if s == nil || !os.SameFile(s.dir, info) {
		s = &directorySize{dir: info}
		c.byDir[dir] = s
	}
	idle := s.running == nil || notify.IsClosed(s.running)
	slow := s.took > quickMeasurement
	if idle && (!slow || time.Since(s.at) > measurementRest*s.took) {
		s.running = make(chan struct{})
		go c.update(context.WithoutCancel(ctx), dir, s)
	}
	running := s.running
	var impatience <-chan time.Time
	switch {
	case slow:
		impatience = time.After(0)
	case !s.at.IsZero():
		impatience = time.After(2 * quickMeasurement)
	}
	c.mu.Unlock()

	select {
	case <-running:
	case <-impatience:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.at.IsZero() {
		return 0, s.err
	}
	return s.bytes, nil
}

func (c *sizeCache) update(ctx context.Context, dir string, s *directorySize) {
	ctx, cancel := context.WithTimeout(ctx, measurementTimeout)
	defer cancel()
	start := time.Now()
	bytes, err := c.measure(ctx, dir)
	c.mu.Lock()
	defer c.mu.Unlock()
	defer close(s.running)
	s.err = err
	if err == nil {
		s.bytes, s.at, s.took = bytes, time.Now(), time.Since(start)
	}
}

// size returns the use of a managed or declared volume. That of a limited one is what counts towards its limit.
func (m *managedVolumes) size(ctx context.Context, name string) (int64, error) {
	if dir := m.declared[name]; dir != "" {
		return m.sizes.size(ctx, dir)
	}
	if usage, err := m.store.Quota(name); err == nil && usage.Limit > 0 {
		return usage.Bytes, nil
	}
	return m.sizes.size(ctx, m.store.Path(name))
}

// keepMeasuring measures the managed volumes until ctx is done, so that their sizes are known before anyone asks.
func (m *managedVolumes) keepMeasuring(ctx context.Context) {
	for ctx.Err() == nil {
		for _, name := range m.store.Names() {
			_, _ = m.size(ctx, name) // a request gets the error too
		}
		retry.Sleep(ctx, remeasureInterval)
	}
}

// problems lists those of the named volumes that are about to reach their limits.
func (m *managedVolumes) problems(names []string) (all []fleet.HostProblem) {
	for _, name := range names {
		usage, err := m.store.Quota(name)
		if err == nil && usage.Limit > 0 && usage.Bytes >= usage.Limit/100*nearlyFullPercent {
			cause := fmt.Sprintf("at least %d%% of its limit of %d MiB", nearlyFullPercent, usage.Limit>>20)
			all = append(all, fleet.HostProblem{Reason: fleet.ProblemVolumeNearlyFull, Volume: name, Cause: cause})
		}
	}
	return all
}
