package controller

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// ReasonGracePeriodExpired is the reason of an event about an instance that had to be killed.
const ReasonGracePeriodExpired alert.Reason = "GracePeriodExpired"

const maxQueuedKills = 256

// RecordForcedKill adds an event about an instance that outlasted its grace period. It does not block.
// At most one event is added for each revision and [service.ExitEventInterval].
func (c *Controller) RecordForcedKill(i fleet.Instance) {
	if t := c.term.Load(); t != nil {
		if kills, ok := t.cluster.teardownKills.Load(i.Service); ok {
			kills.(*atomic.Int64).Add(1)
		}
		select {
		case t.kills.queue <- i:
		default: // the host has logged it
		}
	}
}

// killRecorder writes the events of [Controller.RecordForcedKill].
type killRecorder struct {
	*shared
	queue chan fleet.Instance
}

func (k *killRecorder) run(ctx context.Context) {
	recorded := map[string]time.Time{} // by revision UID
	for {
		select {
		case <-ctx.Done():
			return
		case i := <-k.queue:
			maps.DeleteFunc(recorded, func(_ string, at time.Time) bool { return time.Since(at) >= service.ExitEventInterval })
			if recorded[i.RevisionUID].IsZero() {
				recorded[i.RevisionUID] = time.Now()
				k.record(ctx, i)
			}
		}
	}
}

func (k *killRecorder) record(ctx context.Context, i fleet.Instance) {
	s := k.cache.snapshot(i.Service)
	rev := s.Revision(i.Revision)
	if !rev.Exists() || rev.Value.UID != i.RevisionUID {
		return // the service and its events have been deleted
	}
	message := alert.New(ReasonGracePeriodExpired,
		"instance {slot} on host {host} was killed because it was still running {grace_period} after SIGTERM; "+
			"handle SIGTERM, or raise --grace-period", i.Slot, i.Host, rev.Value.Template.GracePeriodOrDefault().String())
	if s.Desired.Value.Deleted { // an event could outlive the service
		k.log.Warn("forced kill while deleting a service", "service", i.Service, "message", message.Message)
		return
	}
	write := k.writer.eventWrite(i.Service, saga.Record{Generation: s.Desired.Value.Generation, Subject: i.Revision}, "instance", message)
	if err := k.writer.commit(ctx, write, requireUnchanged(service.KindDesired, i.Service, s.Desired)); err != nil {
		k.log.Warn("cannot record a forced kill", "service", i.Service, "slot", i.Slot, "error", err)
	}
}
