package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// starter sends hosts the commands that prepare and start instances.
type starter struct {
	op      *operation
	lead    *leader.Term
	stopper *stopper
	hosts   Hosts
	dwell   time.Duration

	mu        sync.Mutex
	fullHosts map[string]string // the errors of hosts that are out of disk space
}

// ask gives a host a command. Where it cannot be said whether the host did it,
// the host is waited for, for a while, and asked again: commands are
// idempotent, and the later answer settles it. A nil run asks once.
func (st *starter) ask(ctx context.Context, r *saga.Run, host string, wait time.Duration, command func(context.Context) error) error {
	var end time.Time // of the patience with the host
	for {
		err := st.askOnce(ctx, r, wait, command)
		if r == nil || !unsure(err) || ctx.Err() != nil {
			return err
		}
		if end.IsZero() {
			end = time.Now().Add(hostPatience)
		}
		retry.Sleep(ctx, retryOfUnsure)
		heard := st.op.await(ctx, r, time.Until(end), func() (bool, time.Duration, error) { return st.op.world().Hosts[host].Heard(), 0, nil })
		if errors.Is(heard, errDeadline) {
			return err
		}
		if heard != nil {
			return heard
		}
	}
}

// askOnce gives up the wait for the answer as soon as the run is interrupted.
func (st *starter) askOnce(ctx context.Context, r *saga.Run, wait time.Duration, command func(context.Context) error) error {
	once, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if r == nil {
		return command(once)
	}
	var interrupted error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		never := func() (bool, time.Duration, error) { return false, 0, nil }
		if interrupted = st.op.await(once, r, wait, never); once.Err() != nil || errors.Is(interrupted, errDeadline) {
			interrupted = nil
		}
		if interrupted != nil {
			cancel()
		}
	}()
	err := command(once)
	cancel()
	<-ended
	return cmp.Or(interrupted, err)
}

// prepare has every host of the slots fetch and check what is to run there.
func (st *starter) prepare(ctx context.Context, r *saga.Run, rev service.Revision) error {
	var hosts []string
	for _, s := range rev.Slots {
		if !slices.Contains(hosts, s.Host) {
			hosts = append(hosts, s.Host)
		}
	}
	return each(hosts, func(host string) error {
		err := st.ask(ctx, r, host, prepareWait, func(ctx context.Context) error {
			return st.hosts.Prepare(ctx, st.lead.Epoch(), host, rev.Name, rev.Template)
		})
		if errors.Is(err, errcode.Invalid) {
			return failure(service.FailureCannotStart, "host %s cannot run it: %v", host, err)
		}
		if errors.Is(err, errcode.Exhausted) {
			st.refuses(host, err)
		}
		if err != nil {
			return fmt.Errorf("host %s cannot run it: %w", host, err)
		}
		return nil
	})
}

// assign asks for the slots to be kept running, by the revision's round.
func (st *starter) assign(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot) error {
	return st.assignFor(ctx, r, rev, slots, st.dwell)
}

// assignFor is assign; a process of an earlier round stays until the new one has
// been live for so long.
func (st *starter) assignFor(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot, dwell time.Duration) error {
	if len(slots) > 0 && st.op.exclusive(rev.Name) {
		if err := st.stopper.stopPredecessors(ctx, r, rev); err != nil {
			return err
		}
	}
	return each(slots, func(s service.Slot) error {
		err := st.ask(ctx, r, s.Host, commandWait, func(ctx context.Context) error {
			return st.hosts.Assign(ctx, st.lead.Epoch(), s.Host, rev.Assignment(s.ID, dwell))
		})
		if err != nil {
			return fmt.Errorf("host %s did not take slot %s: %w", s.Host, s.ID, err)
		}
		return nil
	})
}

// withRefusals has hosts take no instance that refused one for want of room.
func (st *starter) withRefusals(w *service.World) *service.World {
	st.mu.Lock()
	defer st.mu.Unlock()
	for name, why := range st.fullHosts {
		h := w.Hosts[name]
		h.Refuses = cmp.Or(h.Refuses, why)
		w.Hosts[name] = h
	}
	return w
}

// refuses notes that a host has no room.
func (st *starter) refuses(host string, err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.fullHosts == nil {
		st.fullHosts = map[string]string{}
	}
	st.fullHosts[host] = err.Error()
}

// refused says that a host of one of the slots has no room, so that another is to be tried.
func (st *starter) refused(rev service.Revision) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return slices.ContainsFunc(rev.Slots, func(s service.Slot) bool { return st.fullHosts[s.Host] != "" })
}

// each calls f for every item at once, and joins the errors in the items' order.
func each[T any](items []T, f func(T) error) error {
	errs := make([]error, len(items))
	var wait sync.WaitGroup
	for i, item := range items {
		wait.Go(func() { errs[i] = f(item) })
	}
	wait.Wait()
	return errors.Join(errs...)
}

// unsure says that the host may answer otherwise when it is asked again.
func unsure(err error) bool {
	return errors.Is(err, errcode.Unknown) || errors.Is(err, errcode.Unavailable)
}
