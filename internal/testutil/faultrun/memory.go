package faultrun

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

const mebibyte = 1 << 20

// Usage is the memory of the processes in one role.
type Usage struct {
	// Heap is that of the largest process, in bytes after a forced garbage collection. A sum would depend
	// on whether a restarted relay has had a subscriber yet. Resident, in bytes, and Goroutines are sums.
	Heap, Resident, Goroutines float64
}

// Memory compares a role's typical usage in the first and the last third of a run.
type Memory struct {
	Role        string
	Early, Late Usage
	// Heaps is the typical heap in each of HeapPeriods parts of the run, which shows whether it levels off. It is empty
	// if there are fewer samples than parts.
	Heaps []float64
}

// HeapPeriods is the length of Memory.Heaps.
const HeapPeriods = 6

// Usage counts as flat if it grows by at most a quarter plus a constant, which covers buffers that
// fill up to a limit. Resident memory is not checked, because it depends on the collector's timing.
const (
	maxGrowth      = 1.25
	heapSlack      = 8 * mebibyte
	goroutineSlack = 50
)

func (m Memory) check() error {
	switch {
	case m.Late.Heap > m.Early.Heap*maxGrowth+heapSlack:
		return fmt.Errorf("the heap of the %s grew from %.0f to %.0f MiB", m.Role, m.Early.Heap/mebibyte, m.Late.Heap/mebibyte)
	case m.Late.Goroutines > m.Early.Goroutines*maxGrowth+goroutineSlack:
		return fmt.Errorf("the goroutines of the %s grew from %.0f to %.0f", m.Role, m.Early.Goroutines, m.Late.Goroutines)
	}
	return nil
}

// roles lists the roles whose memory is compared. The replicas swap roles, and subscribers move
// between the relays, so the usage of one process is not expected to be flat.
var roles = []string{"leader", "standby", "relays", "gateway"}

// memorySamples has each role's samples in order of time.
type memorySamples map[string][]Usage

// compare returns the early and late usage of each role, and the problems that they show.
func (s memorySamples) compare() (all []Memory, problems []string) {
	for _, role := range roles {
		third := len(s[role]) / 3
		if third == 0 {
			problems = append(problems, fmt.Sprintf("there are only %d samples of the %s", len(s[role]), role))
			continue
		}
		m := Memory{Role: role, Early: typicalUsage(s[role][:third]), Late: typicalUsage(s[role][len(s[role])-third:])}
		m.Heaps = heapsByPeriod(s[role])
		if err := m.check(); err != nil {
			problems = append(problems, err.Error())
		}
		all = append(all, m)
	}
	return all, problems
}

func heapsByPeriod(samples []Usage) (heaps []float64) {
	if len(samples) < HeapPeriods {
		return nil
	}
	for i := range HeapPeriods {
		period := samples[i*len(samples)/HeapPeriods : (i+1)*len(samples)/HeapPeriods]
		heaps = append(heaps, typicalUsage(period).Heap)
	}
	return heaps
}

// typicalUsage returns the lower quartile of the heap, and the medians of the rest. A leak raises every
// sample of the heap, whereas a lost zone or an election raises only the next few.
func typicalUsage(samples []Usage) Usage {
	var heap, resident, goroutines []float64
	for _, u := range samples {
		heap, resident, goroutines = append(heap, u.Heap), append(resident, u.Resident), append(goroutines, u.Goroutines)
	}
	quartile := func(n int, values []float64) float64 {
		slices.Sort(values)
		return values[n*len(values)/4]
	}
	return Usage{quartile(1, heap), quartile(2, resident), quartile(2, goroutines)}
}

// sampleMemory samples every role until ctx is done. It skips a role while a fault affects it.
func (r *run) sampleMemory(ctx context.Context, interval time.Duration) memorySamples {
	c, samples := r.cluster, memorySamples{}
	for retry.Sleep(ctx, interval) {
		processes := map[string][]*clustertest.Process{"relays": c.Relays, "gateway": {c.Gateway}}
		for i, p := range c.Controls {
			if other := c.Controls[1-i]; !p.LeadingSince().IsZero() && other.LeadingSince().IsZero() {
				processes["leader"], processes["standby"] = []*clustertest.Process{p}, []*clustertest.Process{other}
			}
		}
		for role, members := range processes {
			if u, profile, ok := measure(ctx, members); ok {
				r.saveProfile(fmt.Sprintf("%s-heap-%02d.pprof", role, len(samples[role])), profile)
				samples[role] = append(samples[role], u)
			}
		}
	}
	return samples
}

func (r *run) saveProfile(name string, profile []byte) {
	if r.ProfileDir == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(r.ProfileDir, name), profile, 0o644); err != nil {
		r.Logf("%v", err)
	}
}

// measure returns the usage of the processes and the profile of the largest heap, if all of them respond.
func measure(ctx context.Context, processes []*clustertest.Process) (total Usage, largest []byte, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for _, p := range processes {
		if !p.Running() {
			return Usage{}, nil, false
		}
		profile, err := p.Get(ctx, "/debug/pprof/heap?gc=1")
		if err != nil {
			return Usage{}, nil, false
		}
		metrics, err := p.Metrics(ctx)
		if err != nil {
			return Usage{}, nil, false
		}
		if heap := metrics["go_memstats_heap_alloc_bytes"]; heap > total.Heap {
			total.Heap, largest = heap, profile
		}
		total.Resident += metrics["process_resident_memory_bytes"]
		total.Goroutines += metrics["go_goroutines"]
	}
	return total, largest, total.Heap > 0
}
