package host

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// onMachine is the site of a process or container that runs on the host's own machine.
type onMachine struct{ inst *instance }

func (onMachine) sharesMachine() bool { return true }

func (onMachine) mayRejectLater() bool { return false }

func (m onMachine) location() kube.Location { return m.inst.rec.Pod }

func (onMachine) logFetcher() func(context.Context, bool) error { return nil }

func (m onMachine) monitorLocked(ctx context.Context, sv *supervisor) {
	sv.startServingLocked(ctx, m.inst)
}

func (m onMachine) startChecksLocked(ctx context.Context, sv *supervisor) {
	inst, a := m.inst, &m.inst.rec.Assignment
	switch {
	case a.Template.Kind == workload.JobWorkload && len(a.Template.Sidecars) > 0:
		inst.state = fleet.InstanceLive
		sv.workers.Go(func() { sv.startTaskContainers(ctx, inst) })
	case a.RunsTasks():
		inst.state = fleet.InstanceLive
	default:
		sv.workers.Go(func() { sv.runProbes(ctx, inst) })
	}
}

func (m onMachine) probeTarget(sv *supervisor) (netip.AddrPort, workload.Template) {
	return sv.launcher.ref(m.inst.rec).Addr, m.inst.rec.Assignment.Template
}

func (onMachine) verdictLocked(_ *supervisor, status probes.Status) probes.Status { return status }

func (onMachine) taskTimeLeft(*launcher) time.Duration { return 0 }

func (onMachine) withdraw() {}

func (m onMachine) hasConnection() bool {
	inst := m.inst
	if inst.hasLocalClient(sockdiag.Established) {
		return true
	}
	if inst.rec.hasOwnTunnelPort() && process.HasConnection(inst.tunnelAddr()) {
		return true
	}
	former := netip.AddrPortFrom(cmp.Or(inst.rec.IP, inst.addr.Addr()), inst.addr.Port())
	return process.HasConnection(inst.addr) || former != inst.addr && process.HasConnection(former)
}

// hidesClients is true of a TCP service, whose callers keep no connection open between calls.
func (m onMachine) hidesClients(handover bool) bool {
	return handover && m.inst.rec.Assignment.Template.Protocol == view.TCP
}

func (onMachine) holdsBeforeTerminating() bool { return false }
