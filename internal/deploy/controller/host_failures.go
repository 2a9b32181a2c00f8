package controller

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// clockRecoveryTime is how long instances may keep failing after a clock is corrected, until they have new certificates.
const clockRecoveryTime = 2 * time.Minute

// watchFailures records in the failure log where instances keep exiting or stay unready, and where the
// same revisions run well.
func (c *cluster) watchFailures(ctx context.Context) {
	starting := map[string]time.Time{}        // when each instance was first seen to be starting
	allLive := map[string][]*fleet.Instance{} // by host, the latest list that needs no further look
	skewed := map[string]time.Time{}          // when each host's clock was last seen to differ from the leader's
	for retry.Sleep(ctx, memberCheckInterval) {
		cs, before := c.clusterState(), starting
		maps.DeleteFunc(skewed, func(_ string, at time.Time) bool { return cs.Now.Sub(at) > clockRecoveryTime })
		c.failures.Forget(cs.Now, func(host string) bool {
			return cs.IsRetired(host) || !skewed[host].IsZero() && cs.Hosts[host].ClockOffset == 0 // the clock was the likely cause
		})
		starting = map[string]time.Time{}
		for _, h := range cs.Hosts {
			if h.ClockOffset != 0 {
				skewed[h.Name] = cs.Now
			}
			if !h.Reachable() || slices.Equal(allLive[h.Name], h.Instances) {
				continue
			}
			allLive[h.Name] = h.Instances
			for _, i := range h.Instances {
				if !i.State.Unready() && i.State != fleet.InstanceExited {
					continue
				}
				delete(allLive, h.Name)
				since, seen := before[i.ID]
				if !seen {
					since = cs.Now
				}
				starting[i.ID] = since
				c.recordIfFailing(*i, cs.Now.Sub(since), cs)
			}
		}
		for _, name := range c.failures.Workloads() {
			c.recordSuccesses(name, cs)
		}
	}
}

// recordIfFailing records a failure if i, which has not been live for downFor, shows that its revision
// cannot run on its host. It leaves the revisions that are being deployed to their sagas.
func (c *cluster) recordIfFailing(i fleet.Instance, downFor time.Duration, cs *service.ClusterState) {
	rev := c.cache.snapshot(i.Service).Revision(i.Revision).Value
	cause, record := "", c.failures.Fail
	there := func(o fleet.Instance) bool { return o.Host == i.Host && rev.Owns(o) }
	switch {
	case !rev.Owns(i) || rev.State != service.RevisionServing || i.Sleep.Asleep():
	case i.CrashLooping():
		cause = "instances keep exiting"
	case !i.State.Unready() || downFor <= rev.Template.EffectiveReadyTimeout() || isStandby(i, c.verdicts):
	case i.State == fleet.InstanceStarting:
		cause = "instances do not become ready"
	case !failsElsewhere(rev, i.Host, cs): // otherwise, a dependency is the likely cause
		cause = "instances stop being ready"
		if !slices.ContainsFunc(cs.InstancesOf(i.Service), func(o fleet.Instance) bool { return there(o) && o.ID != i.ID && o.State.Unready() }) {
			record = c.failures.Suspect
		}
	}
	liveThere := func(o fleet.Instance) bool { return there(o) && o.State == fleet.InstanceLive }
	switch {
	case cause == "":
	case slices.ContainsFunc(cs.InstancesOf(i.Service), liveThere):
		c.failures.Doubt(rev, i.Host, cs.Now.Add(-downFor), cs.Now)
	default:
		record(rev, i.Host, cause, cs.Now)
	}
}

// failsElsewhere reports whether rev has instances on other hosts than the given one, and none is live.
func failsElsewhere(rev service.Revision, host string, cs *service.ClusterState) bool {
	runs := func(i fleet.Instance) bool { return i.Host != host && rev.Owns(i) && i.State.HasProcess() }
	isLive := func(i fleet.Instance) bool { return runs(i) && i.State == fleet.InstanceLive }
	return !slices.ContainsFunc(cs.InstancesOf(rev.Service), isLive) && slices.ContainsFunc(cs.InstancesOf(rev.Service), runs)
}

// recallFailures adds to the failure log the hosts that earlier leaders moved instances off.
func (c *cluster) recallFailures(now time.Time) {
	for _, s := range c.cache.serviceSnapshots() {
		for _, rev := range s.Revisions {
			for host, at := range rev.Value.FailedHosts {
				if age := now.Sub(at); age >= 0 && age < service.FailureMemory && at.After(c.cache.hostRecord(host).Value.UndrainedAt) {
					c.failures.Fail(rev.Value, host, "instances failed there and were moved", at)
				}
			}
		}
	}
}

// recordSuccesses records the hosts on which the service's revisions have a healthy instance.
func (c *cluster) recordSuccesses(name string, cs *service.ClusterState) {
	s := c.cache.snapshot(name)
	for _, i := range cs.InstancesOf(name) {
		rev, liveFor := s.Revision(i.Revision).Value, cs.LiveFor(i)
		if i.EarlyExits > 0 && liveFor >= c.minReady { // it failed there too, until the cause passed
			c.failures.Doubt(rev, i.Host, cs.Now.Add(-liveFor), cs.Now)
		}
		proven := liveFor >= fleet.StableAfter || liveFor >= c.minReady && i.Restarts == 0
		if proven && rev.Owns(i) && cs.Hosts[i.Host].Reachable() && (!rev.Template.HasPort() || c.verdicts.Lookup(name, i.ID).Ready) {
			c.failures.Succeed(rev, i.Host, cs.Now.Add(-liveFor), cs.Now)
		}
	}
}

// slotsFailedError is a failure of certain slots, for which their hosts may be to blame.
type slotsFailedError struct {
	error
	slots    []service.Slot
	timedOut bool
}

func (e *slotsFailedError) Unwrap() error { return e.error }

// blameSlots records on which hosts the slots have failed, if err is a failure of their instances. It
// returns err, as a [slotsFailedError] in that case.
func (rd *readiness) blameSlots(err error, slots []service.Slot, t *readyTracker, cs *service.ClusterState) error {
	f, ok := errors.AsType[*saga.Failure](err)
	if !ok || f.Code != service.FailureCrashLoop && f.Code != service.FailureNotReady && f.Code != service.FailureHostError {
		return err
	}
	failed, cause := &slotsFailedError{error: err, timedOut: f.Code != service.FailureCrashLoop}, "instances keep exiting"
	if failed.timedOut {
		cause = "instances do not become ready"
	}
	rd.op.cluster.recordSuccesses(t.rev.Service, cs)
	for _, s := range slots {
		i, reported := newestInstance(t.rev.Processes(s, cs))
		exiting := i.State == fleet.InstanceExited || i.Restarts > t.initialRestarts[s.ID]
		if problem := t.diagnoseSlot(s, cs, ""); problem == nil || problem.Code == saga.CodePlatformError || !reported || t.unreachableHosts[s.Host] {
			continue
		}
		if _, standby := t.findStandby(s, cs); standby {
			continue
		}
		if hasExited(&i) && i.ExitReason == fleet.ExitVolumeInUse {
			continue // another host would not see the other writer
		}
		if failed.timedOut || exiting || t.checkCrashLoop(s, cs) != nil {
			failed.slots = append(failed.slots, s)
			cs.Failures.Fail(t.rev, s.Host, cause, cs.Now)
		}
	}
	return failed
}
