package host

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host/process"
)

const (
	// usageTicks is the number of steps in [Timing.UsageInterval]. A new instance is measured at each step
	// until it has a result.
	usageTicks = 5
	// Reading the page tables of large processes is slow. The result is reused for memoryReuseFactor times
	// as long as it took, up to maxMemoryAge.
	memoryReuseFactor = 1000
	maxMemoryAge      = time.Minute
)

// usageMeter measures the CPU and memory of running instances, for heartbeats and metrics.
type usageMeter struct {
	table               *slotTable
	cpuDesc, memoryDesc *prometheus.Desc
	latest              atomic.Pointer[usageReport] // never nil

	// Only measure uses these.
	ticks   int
	samples map[*instance]usageSample
}

// usageReport is the result of a measurement. It is not modified once it is published.
type usageReport struct {
	byInstance, byWorkload map[string]*pb.ResourceUsage
}

// usageSample is the latest measurement of an instance.
type usageSample struct {
	at      time.Time
	cpuTime time.Duration
	usage   *pb.ResourceUsage // nil in the first sample, because a rate needs two

	residentBytes   int64 // of the processes that are in no cgroup
	residentExpires time.Time
}

func newUsageMeter(table *slotTable, host string) *usageMeter {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"workload"}, prometheus.Labels{"host": host})
	}
	m := &usageMeter{
		table:      table,
		cpuDesc:    desc("fairlead_host_workload_cpu_cores", "CPU that a workload's instances on this host have recently used."),
		memoryDesc: desc("fairlead_host_workload_memory_bytes", "Memory that a workload's instances on this host use."),
	}
	m.latest.Store(&usageReport{})
	return m
}

// measure is called [usageTicks] times in each interval, by one goroutine.
func (m *usageMeter) measure() {
	running := m.table.runningInstances()
	if len(running)+len(m.samples) == 0 {
		return
	}
	m.ticks++
	samples, changed := make(map[*instance]usageSample, len(running)), len(running) < len(m.samples)
	for _, inst := range running {
		s := m.samples[inst]
		if s.usage == nil || m.ticks%usageTicks == 0 {
			s, changed = s.next(inst), true
		}
		samples[inst] = s
	}
	if m.samples = samples; changed {
		m.latest.Store(newUsageReport(samples))
	}
}

func newUsageReport(samples map[*instance]usageSample) *usageReport {
	r := &usageReport{byInstance: map[string]*pb.ResourceUsage{}, byWorkload: map[string]*pb.ResourceUsage{}}
	for inst, s := range samples {
		if s.usage != nil {
			workload := inst.rec.Assignment.Service
			sum := r.byWorkload[workload]
			r.byInstance[inst.rec.ID] = s.usage
			r.byWorkload[workload] = &pb.ResourceUsage{
				MilliCpu: sum.GetMilliCpu() + s.usage.GetMilliCpu(), MemoryBytes: sum.GetMemoryBytes() + s.usage.GetMemoryBytes(),
			}
		}
	}
	return r
}

// measuredElsewhere is an instance whose processes are on another machine, which measures them.
type measuredElsewhere interface {
	Usage() (milliCPU, memoryBytes int64, ok bool)
}

// next returns the sample that follows s. It is zero if the instance has no processes.
func (s usageSample) next(inst *instance) usageSample {
	if remote, isRemote := inst.proc.(measuredElsewhere); isRemote {
		milliCPU, memoryBytes, ok := remote.Usage()
		if !ok {
			return usageSample{}
		}
		return usageSample{usage: &pb.ResourceUsage{MilliCpu: milliCPU, MemoryBytes: memoryBytes}}
	}
	pids, cpuTime := inst.proc.Processes()
	if len(pids) == 0 {
		return usageSample{}
	}
	now := time.Now()
	if !s.at.IsZero() {
		milliCPU := s.usage.GetMilliCpu()
		if cpuTime >= s.cpuTime { // the time of a child is lost if its parent ignores SIGCHLD
			milliCPU = int64(1000*(cpuTime-s.cpuTime).Seconds()/now.Sub(s.at).Seconds() + 0.5)
		}
		// A cgroup knows what counts toward the limit, such as files in /dev/shm.
		var limited int64
		for name := range inst.rec.limits() {
			bytes, members := inst.rec.Cgroup.OfContainer(name).WorkingSet()
			limited += bytes
			pids = slices.DeleteFunc(pids, func(pid int) bool { return slices.Contains(members, pid) })
		}
		if start := time.Now(); start.After(s.residentExpires) {
			s.residentBytes = process.ResidentBytes(pids)
			s.residentExpires = start.Add(min(memoryReuseFactor*time.Since(start), maxMemoryAge))
		}
		s.usage = &pb.ResourceUsage{MilliCpu: milliCPU, MemoryBytes: limited + s.residentBytes}
	}
	s.at, s.cpuTime = now, cpuTime
	return s
}

func (m *usageMeter) Describe(ch chan<- *prometheus.Desc) {
	ch <- m.cpuDesc
	ch <- m.memoryDesc
}

func (m *usageMeter) Collect(ch chan<- prometheus.Metric) {
	for name, u := range m.latest.Load().byWorkload {
		ch <- prometheus.MustNewConstMetric(m.cpuDesc, prometheus.GaugeValue, float64(u.GetMilliCpu())/1000, name)
		ch <- prometheus.MustNewConstMetric(m.memoryDesc, prometheus.GaugeValue, float64(u.GetMemoryBytes()), name)
	}
}

// runningInstances returns the instances that have a process.
func (t *slotTable) runningInstances() (running []*instance) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, inst := range t.instances {
		if inst.running() && inst.proc != nil {
			running = append(running, inst)
		}
	}
	return running
}
