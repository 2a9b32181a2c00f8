package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/prometheus/client_golang/prometheus/promauto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/host/container/imagecache"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/host/users"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/redact"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Environment variables set for instances.
const (
	envService  = "FAIRLEAD_SERVICE"
	envPool     = "FAIRLEAD_POOL"
	envRevision = "FAIRLEAD_REVISION"
	envPort     = "PORT"
	envIdentity = "FAIRLEAD_IDENTITY" // directory with the service's certificate
	envServers  = "FAIRLEAD_SERVERS"  // addresses for endpoint discovery
	envZone     = "FAIRLEAD_ZONE"
)

// launcher prepares an instance's files and environment, starts its process, and removes the files
// afterwards. It has no mutable state of its own.
type launcher struct {
	cfg         Config
	dir         *statedir.Dir
	userDir     users.InstancesDir
	processes   driver.Driver
	sandbox     *sandbox
	containers  *container.Driver
	pods        *kube.Driver // if set, it runs all instances
	artifacts   *artifactCache
	secrets     *secretCache
	certs       *certs.Manager
	instanceAPI *instanceapi.Server
	queues      *instanceapi.QueueProxy
	relays      *relayList
	gateways    func() []string // returns their addresses
	volumes     *managedVolumes
	logs        *logs.Store
	disks       diskWatches
}

// driverFor returns the driver that runs a template's instances.
func (l *launcher) driverFor(t workload.Template) driver.Driver {
	if l.pods != nil {
		return l.pods
	} else if t.IsContainer() {
		return l.containers
	}
	return l.processes
}

// prepare checks that the template can run here, and downloads what it needs.
func (l *launcher) prepare(ctx context.Context, workload string, t workload.Template) error {
	l.dir.CheckDisk() // an exclusive handover stops the old instance next
	if err := cmp.Or(l.checkTemplate(t), l.dir.Writable()); err != nil {
		return err
	}
	if l.pods != nil {
		if err := l.pods.CheckAllowed(workload, t); err != nil {
			return err
		}
	}
	err := l.download(ctx, t)
	if statedir.IsDiskFull(err) {
		return errcode.New(errcode.Exhausted, "free up disk space for "+l.dir.Root, "cannot install the revision: the disk is full: %w", err)
	} else if err != nil || t.IsContainer() {
		return err
	}
	return l.prepareInstanceDir(ctx, t)
}

// checkTemplate checks the settings that the launcher applies, rather than the driver.
func (l *launcher) checkTemplate(t workload.Template) error {
	if runtime := t.KubernetesRuntime(); (runtime != "") != (l.pods != nil) || runtime != "" && runtime != l.cfg.Name {
		return errcode.New(errcode.Invalid, "", "host %s is not part of runtime %s", l.cfg.Name, cmp.Or(runtime, workload.RuntimeHosts))
	}
	for k := range t.Env {
		if k == "" || strings.ContainsAny(k, "=\x00") || strings.Contains(t.Env[k], "\x00") {
			return errcode.New(errcode.Invalid, "", "cannot set environment variable %q", k)
		}
	}
	if t.IsContainer() {
		return nil // the user is one of the image's accounts
	}
	_, err := process.LookupUser(t.User)
	return err
}

// ref identifies an instance to its driver.
func (l *launcher) ref(r instanceRecord) driver.Ref {
	addr := netip.AddrPortFrom(cmp.Or(r.IP, l.cfg.Advertise), uint16(r.Port))
	if r.BackendPort != 0 {
		ip := [4]byte{127, 0, 0, 1}
		if r.Assignment.Template.IsContainer() {
			ip[3] = 2 // where one that was started without a relay has its port
		}
		addr = netip.AddrPortFrom(netip.AddrFrom4(ip), uint16(r.BackendPort))
	}
	if !r.Assignment.Template.HasMainPort() { // any Port is that of its tunnel
		addr = netip.AddrPortFrom(addr.Addr(), 0)
	}
	return driver.Ref{
		ID: r.ID, Template: r.Assignment.Template, Addr: addr, Dir: r.Dir, StateDir: l.dir.Path(dirShims, r.ID),
		LogPath: l.dir.Path(dirLogs, r.ID+".log"), LogLimits: l.logs.WriterLimits(),
	}
}

func (l *launcher) newInstance(r instanceRecord) *instance {
	if l.cfg.OnInstance != nil {
		l.cfg.OnInstance()
	}
	return &instance{
		rec: r, addr: netip.AddrPortFrom(l.cfg.Advertise, uint16(r.Port)),
		output:  logs.File{Path: l.ref(r).LogPath},
		recheck: make(chan struct{}, 1), done: make(chan struct{}),
		state: fleet.InstanceStarting, sleep: r.Assignment.Sleep, redactor: l.redactorFor(r),
	}
}

// redactorFor returns the redactor for an instance's output, as far as its secrets are cached.
func (l *launcher) redactorFor(r instanceRecord) redact.Redactor {
	redactor := l.secrets.Redactor(r.Assignment.Template)
	redactor.TokenPrefix = r.ID + "."
	return redactor
}

// instanceDir returns the path of an instance's directory: under the state directory, or under
// InstanceDir if the instance runs as another user.
func (l *launcher) instanceDir(id string, user *driver.User) (string, error) {
	if user == nil {
		return l.dir.Path(dirWork, id), nil
	}
	if err := l.userDir.Create(); err != nil {
		return "", err
	}
	return filepath.Join(string(l.userDir), id), nil
}

// start creates a recorded instance's files and starts it. The caller must call cleanup eventually,
// even on error.
func (l *launcher) start(ctx context.Context, inst *instance) (err error) {
	secretValues, err := l.secrets.Load(ctx, inst.rec.Assignment.Template)
	if err != nil {
		return err
	}
	inst.redactor = l.redactorFor(inst.rec) // Load may have fetched more values
	spec := driver.Spec{
		Ref: l.ref(inst.rec), Env: l.environment(inst.rec, secretValues.Env), User: inst.rec.User, Cgroups: inst.rec.Cgroup,
		UserNumber:  inst.rec.Assignment.UserNumber,
		Unpublished: inst.rec.BackendPort != 0,
		Workload:    inst.rec.Assignment.Service, Revision: inst.rec.Assignment.Revision, RevisionUID: inst.rec.Assignment.RevisionUID,
	}
	if cmd := inst.attached; cmd != nil {
		maps.Copy(spec.Env, cmd.Env)
		spec.Streams, spec.Env[driver.EnvInstance] = cmd.Streams, inst.rec.ID
	}
	if spec.Network, err = l.network(inst.rec); err != nil {
		return err
	}
	if err := cmp.Or(fsutil.MkdirExact(spec.Dir, 0o711), os.Mkdir(spec.StateDir, 0o700)); err != nil {
		return fmt.Errorf("cannot create the instance's directory: %w", err)
	}
	defer spec.CloseVolumes()
	if err := l.volumes.addProcessVolumes(&spec); err != nil {
		return err
	}
	if err := l.installFiles(ctx, &spec, secretValues.Files); err != nil {
		return err
	}
	if err := l.addSidecars(ctx, &spec, inst); err != nil {
		return err
	}
	if l.certs.Enabled() {
		recipient := inst.rec.certRecipient()
		l.certs.Install(ctx, recipient)
		spec.Mounts = append(spec.Mounts, driver.Mount{Source: recipient.CertDir(), Target: inst.rec.identityDir()})
	}
	if spec.Record, err = l.backupRecord(inst.rec); err != nil {
		return err
	}
	if err := l.sandbox.createCgroups(inst.rec); err != nil {
		return err
	}
	l.queues.Add(inst.queueCaller())
	if inst.proc, err = l.driverFor(spec.Template).Start(ctx, spec); err != nil {
		l.queues.Exited(inst.rec.ID, false, "the worker did not start")
		return err
	}
	inst.rec.Pid = inst.proc.PID()
	return nil
}

// cleanup releases the resources and directories of an instance that is not running.
func (l *launcher) cleanup(r instanceRecord) error {
	ref := l.ref(r)
	if err := l.driverFor(ref.Template).Cleanup(ref); err != nil {
		return errors.Join(err, removeTree(ref.Dir)) // a retry needs the state directory, but not the key
	}
	return errors.Join(r.eachCgroup(cgroup.Group.Remove), r.PortGroup.Remove(), removeTree(ref.Dir), removeTree(ref.StateDir))
}

// environment returns the template's variables and those that the host sets, which take precedence.
func (l *launcher) environment(r instanceRecord, secretEnv map[string]string) map[string]string {
	env := map[string]string{}
	a := r.Assignment
	maps.Copy(env, a.Template.Env)
	maps.Copy(env, secretEnv)
	env[envRevision], env[driver.EnvInstance] = a.Revision, r.ID
	switch a.Template.Kind {
	case workload.ServiceWorkload:
		env[envService] = a.Service
		if a.Template.HasMainPort() {
			env[envPort] = strconv.Itoa(cmp.Or(r.BackendPort, r.Port))
		}
		// As in Knative and Cloud Run.
		env["K_SERVICE"], env["K_CONFIGURATION"], env["K_REVISION"] = a.Service, a.Service, a.Revision
	case workload.PoolWorkload:
		env[envPool] = a.Service
		env["CLOUD_RUN_WORKER_POOL"], env["CLOUD_RUN_REVISION"] = a.Service, a.Revision
	case workload.JobWorkload:
		setTaskEnv(env, r)
	}
	env[envZone] = l.cfg.Zone
	if l.certs.Enabled() {
		env[envIdentity] = r.identityDir()
	}
	if servers := l.relays.viewServers(r.ID); len(servers) > 0 {
		env[envServers] = strings.Join(servers, ",")
	}
	l.instanceAPI.SetEnv(env, r.ID, a.Template.Queue)
	return env
}

// orphanedFiles returns the directories and logs of instances that are not in knownIDs.
func (l *launcher) orphanedFiles(knownIDs map[string]bool) (paths []string, _ error) {
	dirs := []string{l.dir.Path(dirWork), l.dir.Path(dirLogs)}
	if l.userDir.Check() == nil {
		dirs = append(dirs, string(l.userDir))
	}
	var errs []error
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		errs = append(errs, fsutil.IgnoreNotExist(err))
		for _, e := range entries {
			if id, _, _ := strings.Cut(e.Name(), "."); !knownIDs[id] {
				paths = append(paths, filepath.Join(dir, e.Name()))
			}
		}
	}
	return paths, errors.Join(errs...)
}

// removeTree is like os.RemoveAll, but also removes read-only directories.
func removeTree(dir string) error {
	// Root needs no permissions, and must not change any: another process of the instance's user could
	// replace a directory with a link during the walk.
	if err := os.RemoveAll(dir); err == nil || os.Geteuid() == 0 {
		return err
	}
	_ = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			_ = os.Chmod(path, 0o700)
		}
		return nil // RemoveAll reports what remains inaccessible
	})
	return userns.RemoveAll(dir)
}

// containerIdentityDir is where a container finds its service's certificate.
const containerIdentityDir = kube.IdentityDir

func (h *Host) newContainerDriver(metrics promauto.Factory) *container.Driver {
	ids := userns.Detect()
	images := imagecache.Open(h.ctx, imagecache.Config{
		Dir: h.dir.Path(dirImages), MaxBytes: h.cfg.Images.CacheBytes, Registry: h.cfg.Images.Registry, IDs: ids,
		FetchArtifact: h.control.fetchArtifact, Log: h.log, Metrics: metrics,
		MinFreeBytes: 4 * minFreeBytes, // evict before the host has to refuse instances
		InUse: func() map[string]bool {
			_, templates := h.supervisor.table.resourcesInUse()
			return digestsOf(templates)
		},
	})
	return &container.Driver{
		Images: images, IDs: ids, BlockDir: h.dir.Path(dirImages, "users"), MachineDir: h.cfg.PortDir,
		PullSecret: h.control.pullCredentials, Volumes: h.cfg.Volumes, ManagedDir: h.launcher.volumes.store,
	}
}

// identityDir returns the path at which the instance sees its service's certificate.
func (r *instanceRecord) identityDir() string {
	if r.Assignment.Template.IsContainer() {
		return containerIdentityDir
	}
	return r.certRecipient().CertDir()
}

// certRenewed lets an instance read its new certificate, if it is a container.
func (l *launcher) certRenewed(ctx context.Context, inst certs.Instance) error {
	return l.containers.RefreshMount(ctx, l.dir.Path(dirShims, inst.ID), inst.CertDir())
}

// minFreeBytes is the free disk space that a host needs to accept new instances.
const minFreeBytes = 16 << 20

// diskCapacity returns the free space on the fullest disk that the host uses, and any reason why it
// cannot accept new instances.
func (l *launcher) diskCapacity() *pb.HostCapacity {
	if err := l.dir.Health(); err != nil {
		return &pb.HostCapacity{UnschedulableReason: err.Error()}
	}
	dir := l.dir.Root
	if _, err := os.Stat(dir); err != nil {
		return &pb.HostCapacity{UnschedulableReason: fmt.Sprintf("cannot open the state directory: %v", err)}
	}
	free, err := l.freeBytes(dir)
	if err != nil {
		return &pb.HostCapacity{} // unknown free space does not block placement
	}
	if n, err := l.freeBytes(string(l.userDir)); err == nil && n < free { // it exists only once used
		dir, free = l.cfg.InstanceDir, n
	}
	c := &pb.HostCapacity{FreeBytes: max(free, 1)}
	if free < minFreeBytes {
		c.UnschedulableReason = diskFullMessage(dir, free, minFreeBytes)
	}
	return c
}

// prepareInstanceDir checks that the directory for the processes of t is usable, and has room for one
// copy of their files.
func (l *launcher) prepareInstanceDir(ctx context.Context, t workload.Template) error {
	user, err := process.LookupUser(t.User)
	if err != nil {
		return err
	}
	dir, digest := l.dir.Root, t.Source
	if user != nil || l.sandbox.assignsUser(t) {
		dir, digest = string(l.userDir), cmp.Or(t.Source, t.Artifact)
		err = l.userDir.Create()
	}
	if err != nil || digest == "" {
		return err
	}
	path, err := l.artifacts.get(ctx, digest)
	if err != nil {
		return err
	}
	size, err := installedSize(path)
	if err != nil {
		return err
	}
	if free, err := l.freeBytes(dir); err == nil && free < size {
		return errcode.New(errcode.Exhausted, "free up disk space for "+dir,
			"cannot install the revision: %s", diskFullMessage(dir, free, size))
	}
	return nil
}

func (l *launcher) freeBytes(dir string) (int64, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return l.dir.Ballast.FreeSpace(f)
}

func diskFullMessage(dir string, free, required int64) string {
	return fmt.Sprintf("the disk is full: %d KiB free, %d KiB required (%s)", free>>10, required>>10, dir)
}
