package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// starter sends hosts the commands that prepare and start instances.
type starter struct {
	op      *operation
	stopper *stopper

	pullFailures sync.Map // by revision, the text of a failed download that pullAndAssign did not wait out

	mu        sync.Mutex
	fullHosts map[string]string // the errors of hosts that are out of disk space
}

// send runs an idempotent command on a host. It retries transient errors for up to hostRetryTimeout.
// Outside a saga run (r is nil), and for a runtime (see [operation.onRuntime]), it tries only once. The caller must
// cancel ctx if r is interrupted.
func (st *starter) send(ctx context.Context, r *saga.Run, host string, attemptTimeout time.Duration, command func(context.Context) error) error {
	var deadline time.Time
	var delay time.Duration
	for {
		err := withTimeout(ctx, attemptTimeout, command)
		if r == nil || !isRetryable(err) || ctx.Err() != nil || st.op.clusterState().Hosts[host].Kubernetes {
			return err
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(hostRetryTimeout)
		} else if !time.Now().Before(deadline) {
			return err
		}
		delay = retry.Double(delay, hostRetryDelay, maxHostRetryDelay)
		retry.Sleep(ctx, delay)
		waitErr := st.op.await(ctx, nil, time.Until(deadline), func() (bool, time.Duration, error) {
			return st.op.clusterState().Hosts[host].Reachable(), 0, nil
		})
		if errors.Is(waitErr, errWaitTimeout) {
			return err
		}
		if waitErr != nil {
			return waitErr
		}
	}
}

func withTimeout(ctx context.Context, timeout time.Duration, command func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return command(ctx)
}

// sendEach calls send concurrently for every item. It cancels the calls if the saga run r, which may be
// nil, is interrupted.
func sendEach[T any](ctx context.Context, op *operation, r *saga.Run, items []T, send func(context.Context, T) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var interrupted error
	var watcher sync.WaitGroup
	if r != nil && len(items) > 0 {
		watcher.Go(func() {
			never := func() (bool, time.Duration, error) { return false, 0, nil }
			if err := op.await(ctx, r, forever, never); ctx.Err() == nil {
				interrupted = err
				cancel()
			}
		})
	}
	err := forEachParallel(op.cluster.commands, items, func(item T) error { return send(ctx, item) })
	cancel()
	watcher.Wait()
	return cmp.Or(interrupted, err)
}

// sendFor is like sendEach for commands that concern rev. It pauses while rev's runtime is unavailable.
func sendFor[T any](ctx context.Context, op *operation, r *saga.Run, rev service.Revision, items []T, send func(context.Context, T) error) error {
	if len(items) == 0 {
		return nil
	}
	return op.onRuntime(ctx, r, rev, func() error { return sendEach(ctx, op, r, items, send) })
}

// prepare has each of the revision's hosts fetch the artifact and check the command. It fails if the
// revision's volumes are in use, so that no predecessor is stopped in vain.
func (st *starter) prepare(ctx context.Context, r *saga.Run, rev service.Revision) error {
	if err := st.awaitVolumes(ctx, rev.Template, ""); err != nil {
		return err
	}
	timeout := prepareTimeout
	if needsPull(rev.Template) {
		timeout = pullTimeout
	}
	return sendFor(ctx, st.op, r, rev, placement.HostsOf(rev.Slots), func(ctx context.Context, host string) error {
		err := st.send(ctx, r, host, timeout, func(ctx context.Context) error { return st.prepareOn(ctx, host, rev) })
		if err != nil && ctx.Err() == nil && !errors.Is(err, errcode.Exhausted) && st.op.clusterState().Hosts[host].Reachable() {
			st.op.cluster.failures.Fail(rev, host, "the program cannot be installed", time.Now())
		}
		if errors.Is(err, errcode.Invalid) && rev.Template.KubernetesRuntime() != "" {
			return newFailure(saga.Code(fleet.WaitAdmission), "cannot run on runtime %s: %v", host, err)
		} else if errors.Is(err, errcode.Invalid) {
			return newFailure(service.FailureCannotStart, "cannot start the program on host %s: %v", host, err)
		}
		if errors.Is(err, errcode.Exhausted) {
			st.markDiskFull(host, err)
		}
		if err != nil {
			return fmt.Errorf("cannot prepare the revision on host %s: %w", host, err)
		}
		return nil
	})
}

// prepareOn sends one command to prepare rev, and remembers if the host has no room for it.
func (st *starter) prepareOn(ctx context.Context, host string, rev service.Revision) error {
	free := st.op.cluster.tracker.index.host(host).FreeBytes // a partial download takes some
	err := st.op.hosts.Prepare(ctx, st.op.leadership.Epoch(), host, rev.Name, rev.Template)
	if errors.Is(err, errcode.Exhausted) {
		st.op.cluster.failures.DoesNotFit(rev, host, free, time.Now())
	}
	return err
}

// needsPull reports whether hosts must download an image or a source directory, which can be slow.
func needsPull(t workload.Template) bool {
	return (t.IsContainer() || t.Source != "") && t.KubernetesRuntime() == ""
}

// pullAndAssign is like assign, for hosts that may not have prepared rev. It waits for their
// downloads, so that these do not count toward the ready timeout. A host whose download fails is
// assigned its slots anyway: it keeps trying, and reports the error with its instances.
func (st *starter) pullAndAssign(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot) error {
	if !needsPull(rev.Template) {
		return st.assign(ctx, r, rev, slots)
	}
	exclusive := st.op.isExclusive(rev.Name)
	err := sendEach(ctx, st.op, r, placement.HostsOf(slots), func(ctx context.Context, host string) error {
		if err := withTimeout(ctx, pullTimeout, func(ctx context.Context) error { return st.prepareOn(ctx, host, rev) }); err != nil {
			st.pullFailures.Store(rev.Name, fmt.Sprintf("host %s has failed to download %s, and keeps trying: %v", host, rev.Name, err))
		}
		if err := cmp.Or(ctx.Err(), r.Interrupted()); err != nil || exclusive {
			return err
		}
		return st.sendAssignments(ctx, r, rev, slotsOn(host, slots), nil) // without waiting for slower hosts
	})
	if err != nil || !exclusive {
		return err
	}
	return st.assign(ctx, r, rev, slots) // first stops predecessors, which may have reappeared meanwhile
}

// pullPatience is how long scaling and failover wait for a download before they try another host.
const pullPatience = 2 * time.Minute

// pullOrMove is like pullAndAssign for rev's missing slots, but moves those whose hosts are slow to download it. It
// does so only once, because the image may be large, and then takes as long on any host.
func (st *starter) pullOrMove(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot) error {
	if !needsPull(rev.Template) || st.op.isExclusive(rev.Name) {
		return st.pullAndAssign(ctx, r, rev, slots)
	}
	patient, cancel := context.WithTimeout(ctx, pullPatience)
	defer cancel()
	if err := st.pullAndAssign(patient, r, rev, slots); err == nil || patient.Err() == nil || ctx.Err() != nil {
		return err
	}
	s, cs := st.op.snapshot(), st.op.clusterState()
	rev = s.Revision(rev.Name).Value
	slow := placement.MissingSlots(rev.In(cs))
	for _, host := range placement.HostsOf(slow) {
		cs.Failures.Suspect(rev, host, "the download is slow", cs.Now)
	}
	p := placeElsewhere(rev, slow, cs)
	if p.Changed() {
		cause := fmt.Sprintf("host %s has not downloaded %s in %s", p.Removed[0].Host, rev.Name, pullPatience)
		if err := r.Checkpoint(ctx, putPlacement(s, p), st.op.eventWrite(r.Record, "step", movedEvent(cause))); err != nil {
			return err
		}
	}
	return st.pullAndAssign(ctx, r, p.Revision, placement.MissingSlots(p.Revision.In(cs)))
}

// assign tells each slot's host to keep an instance of rev running in that slot. If the service forbids
// overlap, the instances that rev replaces exit first.
func (st *starter) assign(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot) error {
	if len(slots) > 0 && st.op.isExclusive(rev.Name) {
		return st.handOver(ctx, r, rev, slots)
	}
	return st.sendAssignments(ctx, r, rev, slots, nil)
}

// assignAll is like assign for all of rev's slots. It ends the handover even if rev has none.
func (st *starter) assignAll(ctx context.Context, r *saga.Run, rev service.Revision) error {
	if st.op.isExclusive(rev.Name) {
		return st.handOver(ctx, r, rev, rev.Slots)
	}
	return st.sendAssignments(ctx, r, rev, rev.Slots, nil)
}

// handOver assigns the slots once the instances that rev replaces have exited. If a slot shares a host with
// some of those, they stop last, by the command that assigns this slot. So whenever the leader fails,
// either an old instance is running or a new one will start.
//
// If that slot is the only one of a new release, the host may also undo the handover. The old slot therefore
// stays marked to stop, and the next handover or clean-up confirms the stop.
func (st *starter) handOver(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot) error {
	if err := st.stopper.awaitAllReports(ctx, r); err != nil {
		return err
	}
	first := rev.HandoverSlot(slots, st.op.clusterState())
	last, err := st.stopper.stopPredecessors(ctx, r, rev, first.Host)
	if err != nil {
		return err
	}
	if len(last) > 0 {
		s := st.op.snapshot()
		primary := s.Revision(service.Primary(s.Catalog.Value.Traffic)).Value
		i := slices.IndexFunc(last, func(stop workload.Stop) bool { return stop.RevisionUID == primary.UID })
		onTrial := i >= 0 && len(rev.Slots) == 1 && rev.Name != primary.Name
		if onTrial {
			last[i].Reason = workload.StopOnTrial
		}
		err := st.sendAssignments(ctx, r, rev, []service.Slot{first}, func(a *workload.Assignment) { a.Replaces = last })
		if errors.Is(err, errcode.Conflict) && onTrial {
			return newFailure(service.FailureNotReady, "%v", err)
		}
		if err != nil {
			return err
		}
		confirm := st.stopper.confirmExits
		if onTrial {
			confirm = st.stopper.awaitPredecessorExit
		}
		if err := confirm(ctx, r, rev, nil); err != nil {
			return err
		}
		slots = service.SlotsExcept(slots, []service.Slot{first})
	}
	return st.sendAssignments(ctx, r, rev, slots, nil)
}

// sendAssignments assigns the slots, whatever else is running. edit, if not nil, changes each command.
func (st *starter) sendAssignments(ctx context.Context, r *saga.Run, rev service.Revision, slots []service.Slot, edit func(*workload.Assignment)) error {
	if err := st.op.checkVolumeMove(rev.Name); err != nil {
		return err
	}
	cs := st.op.clusterState()
	for _, s := range slots {
		if rev.SlotTaken(s, cs) { // its host has reported since this work was planned
			return fmt.Errorf("cannot assign instance %s to host %s yet: an instance that is newer than the restored backup has that ID", s.ID, s.Host)
		}
	}
	sleep := st.op.snapshot().Catalog.Value.Sleep.Wake()
	var hostNames []string
	if rev.Template.HasPort() {
		hostNames = st.op.snapshot().ProbeHostNames()
	}
	return sendFor(ctx, st.op, r, rev, slots, func(ctx context.Context, s service.Slot) error {
		if err := st.awaitVolumes(ctx, rev.Template, s.Host); err != nil {
			return err
		}
		a := rev.Assignment(s.ID, st.op.minReady)
		a.ProbeHostNames, a.Sleep = hostNames, sleep
		if rev.Template.KubernetesRuntime() != "" {
			a.Budget = st.op.cache.policy(rev.Service).Value.DisruptionBudget
		}
		if edit != nil {
			edit(&a)
		}
		err := st.send(ctx, r, s.Host, commandTimeout, func(ctx context.Context) error {
			if len(rev.Template.AllVolumes()) > 0 { // for each attempt, since the host may have returned without its data
				if err := st.op.writer.bindVolumes(ctx, rev.Template, s.Host, st.op.clusterState()); err != nil {
					return err
				}
			}
			return st.op.hosts.Assign(ctx, st.op.leadership.Epoch(), s.Host, a)
		})
		if errors.Is(err, errcode.Exhausted) { // otherwise every retry would choose this host again
			st.op.cluster.failures.Suspect(rev, s.Host, "the host cannot save assignments", time.Now())
		}
		if err != nil {
			return fmt.Errorf("cannot assign instance %[2]s to host %[1]s: %[3]w", s.Host, s.ID, err)
		}
		return nil
	})
}

// excludeFullHosts modifies cs and the set of disk reserves, so that hosts that are out of disk space get no new instances.
func (st *starter) excludeFullHosts(cs *service.ClusterState, reserves map[string]bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if len(st.fullHosts) > 0 {
		cs.Hosts = maps.Clone(cs.Hosts)
	}
	for name, reason := range st.fullHosts {
		h := cs.Hosts[name]
		h.UnschedulableReason = reason // the host's own reason may date from during the failed download
		cs.Hosts[name] = h
		delete(reserves, name)
	}
}

func (st *starter) markDiskFull(host string, err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.fullHosts[host] = err.Error()
}

// usesFullHost reports whether any of the revision's slots is on a host that is out of disk space.
func (st *starter) usesFullHost(rev service.Revision) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return slices.ContainsFunc(rev.Slots, func(s service.Slot) bool { return st.fullHosts[s.Host] != "" })
}

// isRetryable reports whether a failed host command may succeed if it is sent again.
func isRetryable(err error) bool {
	return errors.Is(err, errcode.Unknown) || errors.Is(err, errcode.Unavailable)
}

// provisioner starts existing revisions that are about to receive traffic.
type provisioner struct{ *actions }

// gaining returns the shares of the revisions to which a change to shares adds traffic.
func (pr *provisioner) gaining(shares []service.TrafficShare) []service.TrafficShare {
	s := pr.op.snapshot()
	route := s.Routing().BuildRoute(shares, nil)
	return slices.DeleteFunc(slices.Clone(shares), func(p service.TrafficShare) bool {
		return !s.Routing().GainsTraffic(route, p.Revision)
	})
}

// ensureCapacity starts each revision in shares that gains traffic and has too few instances for it, and
// waits until it is ready. It returns the number of revisions started.
func (pr *provisioner) ensureCapacity(ctx context.Context, r *saga.Run, shares []service.TrafficShare) (started int, err error) {
	for _, p := range pr.gaining(shares) {
		if pr.readiness.hasCapacity(p) {
			continue
		}
		// A new leader knows no hosts yet, and would fail to place the instances.
		if err := pr.op.awaitReportsAfterElection(ctx, r, pr.activeSlots()); err != nil {
			return started, err
		}
		if err := pr.restartRevision(ctx, r, p.Revision, service.PercentOf(shares, p.Revision)); err != nil {
			return started, fmt.Errorf("cannot move traffic to %s: %w%s", p.Revision, err, pr.scaleDownAdvice(p.Revision))
		}
		started++
	}
	return started, nil
}

// scaleDownAdvice returns a clause that says how to do without the instances that have not started, if others run.
func (pr *provisioner) scaleDownAdvice(revision string) string {
	s := pr.op.snapshot()
	live, d := pr.readiness.countLive(s.Revision(revision).Value), s.EffectiveDesired()
	if live == 0 || live >= d.Instances || d.Autoscaling.Enabled() {
		return ""
	}
	return fmt.Sprintf("; to use only its running instances, run `fairlead scale %s %d` before a retry", s.Service, live)
}

func (pr *provisioner) activeSlots() (slots []service.Slot) {
	for _, rev := range pr.op.snapshot().ActiveRevisions() {
		slots = append(slots, rev.Value.Slots...)
	}
	return slots
}

// restartRevision starts instances of an existing revision for percent of the traffic, and waits until
// they are ready.
func (pr *provisioner) restartRevision(ctx context.Context, r *saga.Run, name string, percent int) error {
	s := pr.op.snapshot()
	if !s.Revision(name).Exists() {
		return fmt.Errorf("revision %s does not exist", name)
	}
	rev := s.Revision(name).Value
	n := pr.op.countForTraffic(rev, percent)
	if len(rev.Slots) == 0 { // all of its processes are new
		rev.RestartGeneration = max(rev.RestartGeneration, s.Operations().PendingRestart())
	}
	rev = rev.WithCount(s.EffectiveDesired(), n)
	rev.State, rev.Reason = service.RevisionServing, ""
	p, err := pr.slots.prepareIncoming(ctx, r, rev, func() int { return n }, rev.In(pr.op.clusterState()).CrashingSlots())
	if _, ok := errors.AsType[*saga.Failure](err); ok {
		return reportFailure(ctx, r, err)
	} else if err != nil {
		return err
	}
	if pr.op.isExclusive(name) {
		shares, route, err := desiredRoutes(s, s.EffectiveLatestRevision())
		if err == nil {
			err = pr.handover.checkConflicts(name, shares)
		}
		if err != nil {
			return err
		}
		if err := pr.handover.evictOldRevisions(ctx, r, name, route); err != nil {
			return err
		}
		s = pr.op.snapshot()
	}
	r.SetText("starting %s for %s", placementText(p.Revision.Slots), name)
	if err := pr.slots.store(ctx, r, s, p); err != nil {
		return err
	}
	if err := pr.starter.assignAll(ctx, r, p.Revision); err != nil {
		return err
	}
	rule := anyReadyProcess
	rule.needless = func() bool { return pr.readiness.alreadyAnswers(name) }
	return pr.slots.awaitReady(ctx, r, name, p.Revision.Slots, rule)
}
