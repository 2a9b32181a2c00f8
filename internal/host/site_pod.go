package host

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// inPod is the site of an instance of a Kubernetes runtime. A pod takes time to start, has an address of its own, and can
// be taken away.
type inPod struct {
	inst *instance
	pod  *kube.Pod
}

func (inPod) sharesMachine() bool { return false }

func (inPod) mayRejectLater() bool { return true }

func (p inPod) location() kube.Location { return p.pod.Location() }

func (p inPod) logFetcher() func(context.Context, bool) error { return p.pod.CopyLog }

func (p inPod) withdraw() { p.pod.SetReady(false) }

// hasConnection cannot see a pod's connections. Its clients get its [kube.Hold] instead.
func (inPod) hasConnection() bool { return false }

func (p inPod) hidesClients(bool) bool { return !p.holdsBeforeTerminating() }

func (p inPod) holdsBeforeTerminating() bool {
	return kube.Hold(p.inst.rec.Assignment.Template) > time.Second
}

func (p inPod) startChecksLocked(ctx context.Context, sv *supervisor) {
	if p.inst.rec.Assignment.RunsTasks() || p.inst.rec.OneOff {
		p.inst.state = fleet.InstanceLive
		return
	}
	sv.workers.Go(func() { sv.runProbes(ctx, p.inst) })
}

// probeTarget leaves out the probes that the kubelet runs.
func (p inPod) probeTarget(*supervisor) (netip.AddrPort, workload.Template) {
	status, _ := p.pod.Status()
	r := &p.inst.rec
	t := r.Assignment.Template
	t.Probes, t.Sidecars = kube.HostProbes(t), nil
	return netip.AddrPortFrom(status.IP, uint16(cmp.Or(r.BackendPort, r.Port))), t
}

// taskTimeLeft does not count the time that the pod needed to start, unless it never does.
func (p inPod) taskTimeLeft(l *launcher) time.Duration {
	status, _ := p.pod.Status()
	r := &p.inst.rec
	switch {
	case status.IP.IsValid():
		return time.Until(status.Started.Add(r.Assignment.Tasks.Timeout))
	case l.paused() != "", status.Wait == fleet.WaitStarting && time.Since(r.Task.Started) < workload.MaxPodDelay:
		return time.Second
	}
	return 0
}

// monitorLocked applies the pod's status to its instance, now and until ctx is done.
func (p inPod) monitorLocked(ctx context.Context, sv *supervisor) {
	inst := p.inst
	status, changed := p.pod.Status()
	sv.applyPodStatusLocked(ctx, inst, status)
	sv.workers.Go(func() { p.reportOutput(ctx, sv) })
	sv.workers.Go(func() {
		for {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
			status, changed = p.pod.Status()
			sv.table.mu.Lock()
			if inst.running() {
				sv.applyPodStatusLocked(ctx, inst, status)
			}
			sv.table.mu.Unlock()
		}
	})
}

// reportOutput reports the end of a pod's log while it is unready, at growing intervals.
func (p inPod) reportOutput(ctx context.Context, sv *supervisor) {
	inst := p.inst
	const first, longest = 2 * time.Second, 16 * time.Second
	for delay := first; retry.Sleep(ctx, delay); delay = min(2*delay, longest) {
		sv.table.mu.Lock()
		unready := inst.state.Unready()
		if sv.table.mu.Unlock(); !unready {
			delay = first / 2
			continue
		}
		err := p.pod.CopyLog(ctx, false)
		lines := inst.output.LastLines(reportedLogLines)
		if err != nil {
			lines = append(lines, shim.NotePrefix+strings.ToValidUTF8(err.Error(), "?"))
		}
		sv.table.mu.Lock()
		if inst.state.Unready() && len(lines) > 0 && !slices.Equal(lines, inst.lastLines) {
			inst.lastLines = lines
			sv.table.pending.markChangedLocked(inst)
		}
		sv.table.mu.Unlock()
	}
}

func (sv *supervisor) applyPodStatusLocked(ctx context.Context, inst *instance, status kube.Status) {
	old, t := inst.podStatus, inst.rec.Assignment.Template
	if status == old {
		return
	}
	inst.podStatus = status
	if status.Disruption != "" {
		sv.disruptLocked(inst, status.Disruption)
	}
	if status.Deleted && !old.Deleted { // half of the time is for its successor to start, and half to drain it
		sv.workers.Go(func() {
			if retry.Sleep(ctx, kube.Hold(t)/2) {
				sv.table.mu.Lock()
				defer sv.table.mu.Unlock()
				inst.overdue = true
				sv.table.notifyChangeLocked(inst)
			}
		})
	}
	switch {
	case inst.stopping:
	case !status.IP.IsValid():
		inst.detail = status.Detail
	case !old.IP.IsValid():
		inst.addr, inst.detail = netip.AddrPortFrom(status.IP, inst.addr.Port()), ""
		if inst.rec.BackendPort != 0 {
			inst.addr = netip.AddrPortFrom(status.NodeIP, inst.addr.Port())
		}
		sv.startServingLocked(ctx, inst)
	case status.ContainersReady != old.ContainersReady:
		notify.Signal(inst.recheck)
	}
	sv.table.notifyChangeLocked(inst)
}

// disruptLocked makes the slot replace an instance, without counting a restart.
func (sv *supervisor) disruptLocked(inst *instance, cause string) {
	if inst.disruption != "" || inst.stopping {
		return
	}
	sv.log.Info("replacing a disrupted pod", "instance", inst.rec.ID, "slot", inst.slotID(), "cause", cause)
	inst.disruption = cause
	sv.disruptions.Inc()
	if s := sv.table.slots[inst.slotID()]; s != nil && !inst.wasLive { // a node may reject one pod after another
		s.backoff = retry.Double(s.backoff, sv.cfg.Timing.InitialBackoff, sv.cfg.Timing.MaxBackoff)
		s.notBefore = time.Now().Add(s.backoff)
	}
}

// verdictLocked combines the result of the host's probes with that of the kubelet's.
func (p inPod) verdictLocked(sv *supervisor, status probes.Status) probes.Status {
	inst := p.inst
	// A failed connection alone may be the runtime's own fault, and a node that is not ready may still serve.
	nodeLost := inst.podStatus.NodeNotReady && !inst.rec.Assignment.Template.Exclusive()
	switch {
	case status.Unreachable && inst.wasLive && (status.Restart != "" || nodeLost):
		sv.disruptLocked(inst, status.Detail)
		sv.table.notifyChangeLocked(inst)
		status.Restart = ""
	case inst.podStatus.NodeNotReady && !inst.hasPort(): // Kubernetes evicts it, unless the node returns
		status = probes.Status{Detail: "node " + inst.podStatus.Node + " is not ready"}
	case status.Ready && !inst.podStatus.ContainersReady:
		status = probes.Status{Detail: "the kubelet reports that a container is not ready", AwaitsReadiness: true}
	}
	if !inst.stopping {
		p.pod.SetReady(status.Ready)
	}
	return status
}
