package controller

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
)

// housekeeper does the work that consists of a single commit.
type housekeeper struct {
	op     *operation
	clocks *clocks
}

// observe notes a generation that is met.
func (h *housekeeper) observe(ctx context.Context) error {
	s := h.op.snapshot()
	c := s.Catalog
	c.Value.ObservedGeneration = s.Desired.Value.Generation
	_, err := h.op.apply(ctx, putCatalog(c), checkDoc(service.KindDesired, h.op.service, s.Desired))
	return err
}

// noteNeeds writes down what only a person can settle, so that it outlives this
// leader, or that it is settled.
func (h *housekeeper) noteNeeds(ctx context.Context, work service.Work) error {
	c := h.op.snapshot().Catalog
	a := alert.New(ReasonNeedsOperator, "needs an operator: {cause}", work.NeedsOperator)
	if work.NeedsOperator == "" {
		a = alert.New("NeedsOperatorResolved", "needs no operator any more; settled is: {cause}", c.Value.NeedsOperator)
	}
	c.Value.NeedsOperator = work.NeedsOperator
	_, err := h.op.apply(ctx, putCatalog(c), h.op.note("needs-operator", a))
	return err
}

// adopt notes at a saga that waits that a later generation has come, which
// changes nothing for it: not its back-off either.
func (h *housekeeper) adopt(ctx context.Context, work service.Work) error {
	r := work.Saga
	r.Generation = h.op.snapshot().Desired.Value.Generation
	_, err := h.op.apply(ctx, put(key(service.KindSaga, r.ID), work.Version, r))
	return err
}

// cool ends the window in which the earlier revision is kept warm.
func (h *housekeeper) cool(ctx context.Context) error {
	c := h.op.snapshot().Catalog
	c.Value.Warm, c.Value.WarmUntil = "", time.Time{}
	_, err := h.op.apply(ctx, putCatalog(c))
	return err
}

// trim erases history beyond its bounds.
func (h *housekeeper) trim(ctx context.Context) error {
	e := h.op.snapshot().Excess()
	var gone []any
	for _, d := range e.Revisions {
		gone = append(gone, drop(key(service.KindRevision, d.Value.Name), d.Version))
	}
	for _, d := range e.Sagas {
		gone = append(gone, drop(key(service.KindSaga, d.Value.ID), d.Version))
	}
	for _, d := range e.Events {
		gone = append(gone, drop(key(event.KindEvent, d.Value), d.Version))
	}
	_, err := h.op.apply(ctx, gone[:min(len(gone), eraseAtOnce)]...)
	return err
}

// freeClaims sets host names free that lead here no more.
func (h *housekeeper) freeClaims(ctx context.Context) error {
	s := h.op.snapshot()
	staged := []any{checkDoc(service.KindDesired, h.op.service, s.Desired), checkDoc(service.KindRoutes, h.op.service, s.Routes)}
	for _, c := range s.FreeClaims() {
		staged = append(staged, drop(key(service.KindHostName, c.Value), c.Version))
	}
	_, err := h.op.apply(ctx, staged...)
	return err
}

// dropRoutes removes the withdrawn routes of a service that is gone.
func (h *housekeeper) dropRoutes(ctx context.Context) error {
	s := h.op.snapshot()
	_, err := h.op.apply(ctx, drop(key(service.KindRoutes, h.op.service), s.Routes.Version), checkDoc(service.KindDesired, h.op.service, s.Desired))
	return err
}

// tellEnds tells the history of processes that ended by themselves. What cannot
// be written is lost: nothing else of the service is to wait for it.
func (h *housekeeper) tellEnds(ctx context.Context) error {
	s := h.op.snapshot()
	list := s.Ends(h.op.world())
	var staged []any
	for _, e := range list {
		staged = append(staged, h.op.event(saga.Record{Generation: s.Desired.Value.Generation, Subject: e.Revision.Name}, "instance",
			alert.Alert{Reason: "InstanceExited", Message: e.Text(), Details: details{"slot": e.Slot.ID, "host": e.Slot.Host}}))
	}
	if _, err := h.op.apply(ctx, staged...); err != nil {
		h.op.log.Warn("cannot tell the history of what ended", "service", h.op.service, "error", err)
	}
	for _, e := range list {
		h.clocks.tell(service.StrayKey(e.Slot.ID, e.Revision.Minted), e.All)
	}
	return nil
}
