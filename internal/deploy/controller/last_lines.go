package controller

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// lastLinesTimeout is how long the record of a failure waits for the output of the failed revision.
const lastLinesTimeout = 2 * time.Second

// lastLines returns the end of a revision's output, or nothing if its hosts do not answer in time.
func (sh *shared) lastLines(ctx context.Context, rev service.Revision) []string {
	if sh.cfg.LastLines == nil {
		return nil
	}
	q := workload.LogQuery{Service: rev.Service, Revision: rev.Name, RevisionUIDs: []string{rev.UID}}
	for _, slots := range [][]service.Slot{rev.Slots, rev.Leaving} {
		for _, slot := range slots {
			q.Hosts = append(q.Hosts, slot.Host)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, lastLinesTimeout)
	defer cancel()
	return sh.cfg.LastLines(ctx, q)
}
