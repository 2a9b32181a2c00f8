package api

import (
	"context"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/discovery/timeline"
)

// timelineMeter measures what timelines record, from the sources that the other RPCs use.
type timelineMeter struct {
	*deps
	volumeSizes leader.Local[map[string]int64]
}

// A volume is measured seldom, because its host may have to visit every file.
const firstVolumeDelay, volumeInterval, volumeTimeout = 10 * time.Second, 10 * time.Minute, 2 * time.Minute

// Lead implements [leader.Component].
func (m *timelineMeter) Lead(t *leader.Term) {
	m.timeline.Lead(t)
	t.Go(func(ctx context.Context) {
		for delay := firstVolumeDelay; retry.Sleep(ctx, delay); delay = volumeInterval {
			m.volumeSizes.Set(t, new(m.measureVolumes(ctx)))
		}
	})
}

func (m *timelineMeter) measureVolumes(ctx context.Context) map[string]int64 {
	volumes, err := m.volumes.List(ctx, volumeTimeout, func(string) (bool, error) { return true, nil })
	if err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot measure volumes for their history; will retry", "error", err)
	}
	sizes := map[string]int64{}
	for _, v := range volumes {
		if v.SizeBytes != nil && v.GetProblem() != volume.UnusedCopy {
			sizes[v.GetName()] = v.GetSizeBytes()
		}
	}
	return sizes
}

// measure implements [timeline.Recorder.Measure].
func (m *timelineMeter) measure() timeline.Records {
	all := timeline.Records{}
	m.addRequests(all)
	m.addChanges(all)
	for name, u := range m.Usage.WorkloadUsage("") {
		setUsage(all.Of(timeline.Service(name)), u)
	}
	m.addHosts(all)
	if sizes := m.volumeSizes.Load(); sizes != nil {
		for name, size := range *sizes {
			all.Of(timeline.Volume(name)).SizeBytes = &size
		}
	}
	return all
}

// unsentReasons are those of the errors that are in no instance's outcomes.
var unsentReasons = []string{"no-instances", "no-traffic", "full", "abandoned"}

func (m *timelineMeter) addRequests(all timeline.Records) {
	for name, s := range m.TakeTraffic() {
		r := all.Of(timeline.Service(name))
		r.Requests, r.Errors, r.ClientErrors, r.Latency = uint64(s.Requests), uint64(s.Errors), uint64(s.ClientErrors), s.Latency
	}
	for name, rows := range m.Requests.TakeFailures() {
		r := all.Of(timeline.Service(name))
		for _, row := range rows {
			r.Failures = append(r.Failures, row.Proto())
			if slices.Contains(unsentReasons, row.Reason) {
				r.Requests += row.Count
				r.Errors += row.Count
			}
		}
	}
}

func (m *timelineMeter) addChanges(all timeline.Records) {
	for name, s := range m.CachedServices() {
		r, log := all.Of(timeline.Service(name)), s.ChangeLog()
		for _, c := range s.Desired.Value.Changes {
			if time.Since(c.At) > timeline.Retention {
				continue
			}
			o, _ := log.Outcome(c)
			change := changeProto(c, o)
			change.Diff, change.LastLines = nil, nil
			r.Changes = append(r.Changes, change)
		}
	}
}

func (m *timelineMeter) addHosts(all timeline.Records) {
	cluster := m.Leader.ClusterState()
	if cluster == nil {
		return
	}
	for name, h := range cluster.Hosts {
		if !h.Reachable() {
			continue
		}
		r := all.Of(timeline.Host(name))
		if u := hostUsage(m.Usage, name, h); u != nil || len(h.Instances)+len(h.Tasks) == 0 {
			setUsage(r, u)
		}
		if h.FreeBytes > 0 {
			r.FreeBytes = new(h.FreeBytes)
		}
	}
}

func setUsage(r *pb.TimelineRecord, u *pb.ResourceUsage) {
	r.MilliCpu, r.MemoryBytes = new(u.GetMilliCpu()), new(u.GetMemoryBytes())
}
