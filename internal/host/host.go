// Package host implements the host role. The supervisor keeps the assigned slots running, the
// launcher starts their processes, and the control client exchanges commands and reports with the
// leader. Assignments are on disk, so instances survive both a control-plane outage and a crash of
// the host process. Start with [Host].
package host

import (
	"cmp"
	"context"
	"hash/maphash"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/host/credits"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/host/users"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// diskCheckInterval is how often the disk is checked, and its reserved space replenished.
const diskCheckInterval = time.Second

// oomCheckInterval is how often running instances are checked for out-of-memory kills.
const oomCheckInterval = 5 * time.Second

// portReuseDelay is how long a released port is kept from other slots.
const portReuseDelay = 10 * time.Minute

// artifactRetention is how long unused artifacts are cached.
const artifactRetention = 10 * time.Minute

// Host connects the components of the host role, and starts and stops them in order.
type Host struct {
	cfg          Config
	log          *slog.Logger
	dir          *statedir.Dir
	supervisor   *supervisor
	launcher     *launcher
	credits      *credits.Broker
	control      *controlClient
	corruptSlots map[string]bool // slots whose records were corrupt at startup

	ctx     context.Context // outlives Run's context, to stay connected while instances drain
	cancel  context.CancelFunc
	workers sync.WaitGroup
	keep    atomic.Bool           // see KeepInstances
	refusal atomic.Pointer[error] // see standAside
}

// New locks the host's directory and loads its assignments. It returns [errcode.Conflict] if
// another process holds the lock.
func New(cfg Config) (*Host, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	h := &Host{cfg: cfg, log: cfg.Logger.With("host", cfg.Name)}
	if h.dir, err = openStateDir(cfg.Dir, h.log); err != nil {
		return nil, err
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	if err := h.assemble(cfg); err != nil {
		h.cancel()
		h.dir.Close()
		return nil, err
	}
	return h, nil
}

// assemble loads the stored state, and creates and connects the host's components.
func (h *Host) assemble(cfg Config) error {
	registry := &PortRegistry{
		Dir: cfg.PortDir, Owner: cfg.Dir, First: cfg.PortFirst, Last: cfg.PortLast,
		Now: time.Now, ReuseDelay: portReuseDelay,
	}
	boot, bootErr := process.BootID()
	releasePort := registry.Release
	if cfg.Kubernetes != nil {
		boot, releasePort = podBootID, func(int, string, time.Time) error { return nil }
	}
	hostID, hostIDErr := loadHostID(h.dir)
	fence, fenceErr := loadFence(h.dir)
	slots, corrupt, err := statedir.ReadAll[slotRecord](h.dir, dirSlots)
	if err := cmp.Or(bootErr, hostIDErr, registry.Init(), fenceErr, err); err != nil {
		return err
	}
	userDir := users.InstancesDir(filepath.Join(cfg.InstanceDir, hostID))
	if err := fsutil.IgnoreNotExist(userDir.Check()); err != nil && cfg.UIDFirst != 0 {
		return err
	}
	for _, dir := range []string{h.dir.Path(dirUsers), h.dir.Path(dirImages, "users")} {
		if err := (users.Allocator{Dir: dir, MachineDir: cfg.PortDir}).Announce(); err != nil {
			return err
		}
	}
	session := newID()
	metrics := promauto.With(prometheus.WrapRegistererWith(prometheus.Labels{"host": cfg.Name}, cfg.Metrics))

	l := &launcher{cfg: cfg, dir: h.dir, userDir: userDir, relays: &relayList{dir: h.dir, servers: cfg.ViewServers}}
	l.relays.load()
	l.sandbox = newSandbox(cfg, h.dir.Path(dirUsers), metrics)
	table := &slotTable{slots: map[string]*slot{}, instances: map[string]*instance{}, pending: newPendingReport()}
	sv := &supervisor{
		cfg: cfg, log: h.log, dir: h.dir, ports: registry, launcher: l, bootID: boot, ctx: h.ctx,
		table: table, files: &slotFiles{dir: h.dir, table: table, log: h.log, seed: maphash.MakeSeed()}, started: make(chan struct{}),
		probeMetrics: probes.NewMetrics(metrics), wakeLatency: metrics.NewHistogram(wakeLatencyOpts),
	}
	sv.usage = newUsageMeter(table, cfg.Name)
	cfg.Metrics.MustRegister(sv.usage)
	for name, r := range slots {
		if info, err := os.Stat(h.dir.Path(slotFile(name))); err == nil && info.Mode()&stoppedMode != 0 && r.Stop == nil {
			r.Stop = &workload.Stop{Slot: name, RevisionUID: r.Assignment.RevisionUID, Reason: "it was stopped while the disk was full"}
		}
		sv.table.slots[name] = newSlot(r)
	}
	if err := sv.written.load(h.dir); err != nil {
		return err
	}
	if l.volumes, err = openManagedVolumes(h.dir, cfg.Volumes, table); err != nil {
		return err
	}
	sv.credits, err = credits.Open(h.ctx, credits.Config{
		Hello:       &pb.CreditHello{Host: cfg.Name, Zone: cfg.Zone, Session: session},
		DialOptions: cfg.DialGateway, Revoked: cfg.GatewayRevoked, MaxRedialDelay: cfg.Timing.Redial, Dir: h.dir,
		ReleasePort: releasePort, OnChange: sv.table.markAllChanged, OnDemand: sv.wakeGroup,
	})
	if err != nil {
		return err
	}
	l.gateways = sv.credits.GatewayAddresses
	sv.table.strandedCredits, sv.table.setUnready = sv.credits.StrandedCredits, sv.credits.SetUnready
	if l.logs, err = h.openLogs(); err != nil {
		return err
	}
	h.supervisor, h.launcher, h.credits, h.corruptSlots = sv, l, sv.credits, corrupt
	h.control = &controlClient{
		cfg: cfg, log: h.log, ctx: h.ctx, sessionID: session,
		fence: storedFence{dir: h.dir, fence: fence}, shutdown: newShutdownState(), duplicate: make(chan error, 1),
		supervisor: sv, launcher: l, credits: h.credits,
	}
	sv.control = h.control
	l.artifacts = newArtifactCache(h.dir.Path(dirArtifacts), h.control.fetchArtifact, h.log)
	l.secrets = &secretCache{Dir: h.dir.Path(dirSecrets), Fetch: h.control.fetchSecret}
	l.processes = &process.Driver{Path: cfg.Path, Isolated: cfg.UIDFirst != 0, SharedNetwork: cfg.SharedNetwork, Artifact: l.artifacts.get}
	l.certs = &certs.Manager{Issuer: cfg.Identities, Dir: h.dir.Path(dirIdentities), Connected: h.control.connected, Renewed: l.certRenewed, Log: h.log}
	l.containers = h.newContainerDriver(metrics)
	if cfg.Kubernetes != nil {
		pods := *cfg.Kubernetes
		pods.Name, pods.PullSecret, pods.Log, pods.Metrics = cfg.Name, l.secrets.PullCredentials, h.log, metrics
		pods.KnownVolumes = l.volumes.remember
		pods.Registry = cfg.Images.Registry
		if l.pods, err = kube.New(h.ctx, pods); err != nil {
			return err
		}
		l.volumes.pods = l.pods
		l.certs.Deliver = l.pods.KeepIdentity
		sv.disruptions = metrics.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_host_kubernetes_disruptions_total", Help: "Pods that were evicted, deleted or lost with their node.",
		})
	}
	if l.queues, err = instanceapi.OpenQueueProxy(h.ctx, h.dir, pb.NewQueueWorkerServiceClient(&h.control.leader)); err != nil {
		return err
	}
	l.instanceAPI, err = instanceapi.Open(h.dir, cfg.InstanceAPI, sv.table, l.queues, cfg.Metrics) // last, because it opens a listener
	return err
}

// Health returns [errcode.Exhausted] while the host's disk is full or refuses writes, and [errcode.Conflict] if the
// leader has refused it as a copy of another.
func (h *Host) Health() error { return cmp.Or(*cmp.Or(h.refusal.Load(), new(error)), h.dir.Health()) }

// Connected reports whether the host has a session with the control-plane leader.
func (h *Host) Connected() bool { return h.control.connected() }

// KeepInstances has the effect of [Config.KeepInstances], if it is called before Run's context is done.
func (h *Host) KeepInstances() { h.keep.Store(true) }

// Run adopts running instances and supervises the assigned slots until ctx is done. It starts no
// process before it has tried to ask the leader which slots are still assigned. Unless
// KeepInstances is set, it then waits for other hosts to take over, and drains and stops the
// remaining instances. Assignments stay on disk. Run may be called only once.
func (h *Host) Run(ctx context.Context) error {
	defer h.dir.Close()
	defer h.launcher.userDir.RemoveIfEmpty()
	defer h.launcher.sandbox.cgroups.RemoveIfEmpty()
	defer h.launcher.instanceAPI.Close()
	defer h.launcher.queues.Wait()
	defer h.credits.Wait()
	if pods := h.launcher.pods; pods != nil {
		defer pods.Wait()
	}
	defer h.supervisor.workers.Wait()
	defer h.workers.Wait()
	defer h.cancel()
	cleanUp, err := h.supervisor.adoptInstances(ctx, h.corruptSlots)
	if err != nil && ctx.Err() != nil {
		return nil // it was still waiting for Kubernetes
	} else if err != nil {
		return err
	}
	h.supervisor.table.holdExclusiveSlots(!h.cfg.BesideStore)
	h.supervisor.files.setFinal(false)
	leftovers := h.launcher.volumes.store.Leftovers()
	h.workers.Go(func() { h.launcher.volumes.discard(leftovers...) })
	// Without survivors, it may be a copy of a running host. With a denied namespace, the leader may know of more survivors.
	survivors := slices.ContainsFunc(h.supervisor.table.storedSlots(), (*pb.StoredSlot).GetRunning)
	if pods := h.launcher.pods; pods == nil && survivors || pods != nil && len(pods.Denied()) == 0 {
		h.credits.Start()
	}
	h.workers.Go(h.control.run)
	h.workers.Go(func() { h.launcher.instanceAPI.Serve(h.ctx) })
	h.workers.Go(cleanUp)
	h.workers.Go(h.launcher.containers.Images.CleanUp)
	h.workers.Go(func() { h.launcher.volumes.keepMeasuring(h.ctx) })
	h.keepLogs()
	h.startMaintenance()
	select {
	case <-h.supervisor.started: // a leader has answered, or none can
	case <-time.After(h.cfg.Timing.FirstContactTimeout):
	case <-ctx.Done():
	case err := <-h.control.duplicate:
		return h.standAside(ctx, err)
	}
	h.credits.Start()
	h.supervisor.startSupervising()
	var outdated <-chan struct{}
	if pods := h.launcher.pods; pods != nil {
		pods.KeepBudgets(h.supervisor.table.awakeSlots)
		outdated = pods.Outdated()
	}
	select {
	case <-ctx.Done():
	case err := <-h.control.duplicate:
		return h.standAside(ctx, err)
	case <-outdated:
		err = errcode.New(errcode.Unavailable, "start it again", "the runtime has regained access to a namespace, and exits to take over the pods there")
	}
	if !h.cfg.KeepInstances && !h.keep.Load() {
		h.control.requestEvacuation()
		h.supervisor.shutDown()
		h.awaitExitsReported()
		h.control.reportStopped()
	}
	h.cancel()
	h.supervisor.slotWorkers.Wait()
	h.supervisor.files.setFinal(true)
	return cmp.Or(h.credits.SaveExits(), err)
}

// standAside handles the leader's refusal of this host as a copy of another. It disconnects from the gateways, stops
// its instances, and waits until ctx is done. It must not exit, because systemd would restart it until the leader
// accepted it in the original's place. A Kubernetes runtime shares its pods with the original, so it just returns.
func (h *Host) standAside(ctx context.Context, refusal error) error {
	defer h.supervisor.slotWorkers.Wait()
	defer h.cancel()
	if h.launcher.pods != nil {
		return refusal
	}
	h.log.Error("this host runs no instances until it is restarted", "error", refusal)
	h.credits.Disconnect()
	if notify.IsClosed(h.supervisor.started) {
		h.supervisor.stopSlots(h.supervisor.table.slotNames(), "another process is connected as this host")
	}
	h.refusal.Store(&refusal)
	<-ctx.Done()
	return refusal
}

// awaitExitsReported waits up to a second for the leader and gateways to learn that the instances
// have exited. Disconnected peers are notified when the host next starts.
func (h *Host) awaitExitsReported() {
	for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); time.Sleep(reportBatchDelay) {
		if _, awaited := h.credits.PendingExits(); !awaited && (!h.Connected() || h.supervisor.table.removalsReported() && h.launcher.queues.Delivered()) {
			return
		}
	}
}

// startMaintenance starts periodic tasks such as certificate renewal.
func (h *Host) startMaintenance() {
	every := func(interval time.Duration, task func()) {
		h.workers.Go(func() {
			for retry.Sleep(h.ctx, interval) {
				task()
			}
		})
	}
	every(oomCheckInterval, h.supervisor.killAfterOOM)
	every(h.cfg.Timing.UsageInterval/usageTicks, h.supervisor.usage.measure)
	every(diskCheckInterval, h.dir.CheckDisk)
	every(time.Minute, h.launcher.containers.Images.Trim)
	every(time.Minute, func() {
		_, templates := h.supervisor.table.resourcesInUse()
		// The delay covers the time between a revision's preparation and its assignment.
		if err := h.launcher.secrets.DeleteUnused(templates, time.Now().Add(-time.Minute)); err != nil {
			h.log.Error("cannot delete unused secrets", "error", err)
		}
		digests := digestsOf(templates)
		if err := h.launcher.artifacts.deleteUnused(digests, time.Now().Add(-artifactRetention)); err != nil {
			h.log.Error("cannot delete unused artifacts", "error", err)
		}
	})
	if h.launcher.certs.Enabled() {
		every(h.cfg.Timing.CertCheckInterval, func() {
			services, _ := h.supervisor.table.resourcesInUse()
			h.launcher.certs.Refresh(h.ctx, services)
			h.launcher.certs.AdvanceRotation(h.ctx, services, h.supervisor.files)
		})
	}
}
