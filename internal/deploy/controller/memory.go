package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// reserveMemory checks that the placements among the staged writes still fit on their hosts, and blocks
// other such placements until release is called. Sagas choose hosts concurrently, so two can pick the
// same memory. The second to commit gets [saga.ErrStale], and chooses again.
func (c *cluster) reserveMemory(ctx context.Context, s *service.Snapshot, staged []any) (release func(), err error) {
	var placed []service.Revision
	for _, item := range staged {
		w, ok := item.(store.Write)
		if !ok || w.Kind != service.KindRevision.Name || w.Delete {
			continue
		}
		before := s.Revision(w.Name).Value
		if before.Template.Resources.ReservedMemory() == 0 {
			continue
		}
		var r service.Revision
		if err := json.Unmarshal(w.Body, &r); err != nil {
			return nil, err
		}
		if !slices.Equal(r.Slots, before.Slots) {
			placed = append(placed, r)
		}
	}
	if len(placed) == 0 {
		return func() {}, nil
	}
	if err := c.placing.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	release = func() { c.placing.Release(1) }
	state := c.clusterState()
	for _, r := range placed {
		if !service.FitsInMemory(s.Revision(r.Name).Value, r, state) {
			release()
			return nil, fmt.Errorf("%w: the memory for %s was reserved by another service", saga.ErrStale, r.Name)
		}
	}
	return release, nil
}

// replaceLost stores new slots for the lost instances that fit on other hosts. The next repair finds
// them missing and starts them.
func (rp *repairer) replaceLost(ctx context.Context, work service.Work) error {
	s := rp.op.snapshot()
	rev := s.Revision(work.Revision)
	var n int
	if rev.Value, n = rev.Value.ReplaceLost(rp.op.clusterState()); n == 0 {
		return nil
	}
	replaced := alert.New("LostInstancesReplaced", "replacing instances because {cause}", work.Reason)
	staged := []any{putRevision(rev), rp.op.serviceEventWrite("repair", replaced)}
	release, err := rp.op.cluster.reserveMemory(ctx, s, staged)
	if err != nil {
		return err
	}
	defer release()
	_, err = rp.op.commit(ctx, staged...)
	return err
}
