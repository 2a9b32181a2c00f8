package service

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// maxMounts limits the total number of volumes and empty directories in a container.
const maxMounts = 64

// VolumeMount gives an instance a directory whose contents outlive it. Hosts declare the volume, or else it is
// managed: one host creates it on first use.
type VolumeMount struct {
	Name string `json:"name"`
	// Path is absolute in a container. For a process, it is relative to the working directory.
	Path string `json:"path"`
	// SubPath is an optional relative path in the volume, to mount instead of its root.
	SubPath  string `json:"subPath,omitempty"`
	ReadOnly bool   `json:"readOnly,omitempty"`
	// Shared allows several writers at once. Without it, a writable mount has only one.
	Shared bool `json:"shared,omitempty"`
	// NoCopy keeps a new volume from getting the image's files.
	NoCopy bool `json:"noCopy,omitempty"`
	// BackupCommand is a shell command that writes a consistent tar archive of the volume to standard output. If it is
	// set, a backup runs it in the instance, instead of copying the files.
	BackupCommand string `json:"backupCommand,omitempty"`
}

// Volume is the record of a volume that a workload has asked for. It outlives its workloads.
type Volume struct {
	// Host has the volume's data. It is set before the first use of a managed volume, and before the first single
	// writer of a declared one starts, except on network storage. All instances that mount the volume are then
	// placed there. Only an import changes it, or the evidence of one that a restore has lost.
	Host string `json:"host,omitempty"`
	// Managed means that Host keeps the data in its own directory.
	Managed bool `json:"managed,omitempty"`
	// Created is when Host first reported having the managed volume. From then on, it is never created again.
	Created time.Time `json:"created,omitzero"`
	// Missing means that Host lacked the data of the managed volume when it was last connected.
	Missing bool `json:"missing,omitempty"`
	// Rival is another host that has data for the managed volume, if this record is from a restored backup. The volume
	// may have been moved there since, so no instance starts until only one of them has it.
	Rival string `json:"rival,omitempty"`
	// Surveyed is the [LostPeriod.To] of the latest restore after which every host has had the chance to become Rival.
	Surveyed string `json:"surveyed,omitempty"`
	// Declared means that a host declares the volume, or did when it was used. It is then never created.
	Declared bool `json:"declared,omitempty"`
}

// SingleWriter reports whether nothing else may write to what v mounts.
func (v VolumeMount) SingleWriter() bool { return !v.ReadOnly && !v.Shared }

// OnNetwork reports whether every host that declares the volume sees the same data. The name of such
// a volume has the form SERVER:PATH, or begins with [BucketVolumePrefix].
func (v VolumeMount) OnNetwork() bool { return strings.Contains(v.Name, ":") }

// BucketVolumePrefix precedes the name of a Cloud Storage bucket that is mounted as a volume.
const BucketVolumePrefix = "gs:"

// CanManageVolume reports whether a volume with this name is managed if no host declares it. Other names refer to
// storage that exists elsewhere.
func CanManageVolume(name string) bool {
	return CheckVolumeName(name) == nil && !strings.ContainsAny(name, ":/")
}

// EnvName returns the variable that gives a process the absolute path of the mount.
func (v VolumeMount) EnvName() string {
	return "FAIRLEAD_VOLUME_" + strings.ToUpper(nonWord.ReplaceAllString(path.Clean(v.Path), "_"))
}

var nonWord = regexp.MustCompile(`\W`)

// ConflictsWith reports whether two instances cannot have these mounts at the same time.
func (v VolumeMount) ConflictsWith(o VolumeMount) bool {
	dir := func(m VolumeMount) string { return strings.TrimSuffix(path.Clean("/"+m.SubPath), "/") + "/" }
	overlap := v.Name == o.Name && (strings.HasPrefix(dir(v), dir(o)) || strings.HasPrefix(dir(o), dir(v)))
	return overlap && !v.ReadOnly && !o.ReadOnly && (!v.Shared || !o.Shared)
}

// AllVolumes returns the mounts of the main container and the sidecars. Together they count as one writer. The
// caller must not modify the result.
func (t Template) AllVolumes() []VolumeMount {
	all := slices.Clip(t.Volumes)
	for _, s := range t.Sidecars {
		all = append(all, s.Volumes...)
	}
	return all
}

// SingleWriter reports whether t's instance must be the only writer of one of its volumes.
func (t Template) SingleWriter() bool {
	return slices.ContainsFunc(t.AllVolumes(), VolumeMount.SingleWriter)
}

// WritesNetworkVolume reports whether t's instance is the only writer of a volume that it could also
// reach from another host. Its exit must then be confirmed, even if its host is lost.
func (t Template) WritesNetworkVolume() bool {
	return slices.ContainsFunc(t.AllVolumes(), func(v VolumeMount) bool { return v.SingleWriter() && v.OnNetwork() })
}

// LocalVolumes returns the names of the volumes that tie t's instance to one host.
func (t Template) LocalVolumes() (names []string) {
	for _, v := range t.AllVolumes() {
		if v.SingleWriter() && !v.OnNetwork() && !slices.Contains(names, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

// SharingHint tells the user how to allow several writers.
const SharingHint = "if several writers are safe, mount it with --volume NAME:PATH:shared, or list it in fairlead.sharedVolumes"

// CheckWriters returns an error if t allows one writer, and a setting asks for n. setting describes it,
// as in "3 instances", and fix is the change that makes it safe.
func (t Template) CheckWriters(n int, setting, fix string) error {
	i := slices.IndexFunc(t.AllVolumes(), VolumeMount.SingleWriter)
	if n <= 1 || i < 0 {
		return nil
	}
	return naming.Invalidf(fix+"; "+SharingHint, "cannot have %s: volume %s is writable, so it allows one writer", setting, t.AllVolumes()[i].Name)
}

// CheckInstanceCount returns an error if d's count or range is more than the volumes of t allow.
func (d Desired) CheckInstanceCount(t Template) error {
	if a := d.Autoscaling; a.Enabled() {
		return t.CheckWriters(a.Max, fmt.Sprintf("up to %d instances", a.Max), "set the maximum to 1 instance")
	}
	return t.CheckWriters(d.Instances, fmt.Sprintf("%d instances", d.Instances), "use 1 instance")
}

// exclusiveCause returns a phrase that names the volume that makes t exclusive, or "" if none does.
func (t Template) exclusiveCause() string {
	if i := slices.IndexFunc(t.AllVolumes(), VolumeMount.SingleWriter); i >= 0 {
		return " (volume " + t.AllVolumes()[i].Name + " allows one writer)"
	}
	return ""
}

// Source describes what is mounted, such as "media, path img, read-only".
func (v VolumeMount) Source() string {
	text := v.Name
	if v.SubPath != "" {
		text += ", path " + v.SubPath
	}
	if v.ReadOnly {
		text += ", read-only"
	}
	if v.Shared {
		text += ", shared"
	}
	if v.NoCopy {
		text += ", without the image's files"
	}
	if v.BackupCommand != "" {
		text += ", with a backup command"
	}
	return text
}

// volumeName matches the names of buckets and claims, and NFS exports in the form SERVER:PATH.
var volumeName = regexp.MustCompile(`^\w[\w.:/-]*$`)

// CheckVolumeName returns an error unless name can name a host volume.
func CheckVolumeName(name string) error {
	if len(name) > 253 || !volumeName.MatchString(name) {
		return naming.Invalidf("use 1 to 253 letters, digits and characters from _.:/-", "invalid volume name %q", name)
	}
	if p := strings.TrimSuffix(name, ":/"); path.Clean(p) != p { // SERVER:/ is a whole NFS export
		return naming.Invalidf("use the name that hosts declare with --volume; a manifest's subPath selects a directory in it",
			"invalid volume name %q: it is not a path", name)
	}
	return nil
}

func (v VolumeMount) checkSource() error {
	if p := v.SubPath; p != "" && (!filepath.IsLocal(p) || !isValidPath(p)) {
		return naming.Invalidf("use a relative path inside the volume", "invalid path %q in volume %s", p, v.Name)
	}
	if v.ReadOnly && v.Shared {
		return naming.Invalidf("choose one; any number of instances may read a volume", "volume %s is both read-only and shared", v.Name)
	}
	return cmp.Or(CheckVolumeName(v.Name), v.checkBackupCommand())
}

func isValidPath(p string) bool { return len(p) <= maxPathBytes && !strings.ContainsRune(p, 0) }

// ReservedDirs lists the directories of a container that the runtime provides, and relies on to confine it.
var ReservedDirs = []string{"/dev", "/proc", "/sys"}

// IsReservedPath reports whether a mount at the clean, absolute target would interfere with
// [ReservedDirs]. A larger /dev/shm is a common need, and harmless.
func IsReservedPath(target string) bool {
	within := func(dir string) bool { return strings.HasPrefix(target+"/", dir+"/") }
	return slices.ContainsFunc(ReservedDirs, within) && !within("/dev/shm")
}

func reservedPathError(target string) error {
	return naming.Invalidf("choose a path outside /dev, /proc and /sys; only /dev/shm may be replaced",
		"cannot mount anything at %s, which the container runtime provides", target)
}

func (t Template) checkMounts() error {
	targets := slices.Concat(t.Container.EmptyDirs, t.Container.ReadOnlyDirs)
	for _, v := range t.Volumes {
		if err := v.checkSource(); err != nil {
			return err
		}
		targets = append(targets, v.Path)
	}
	if len(targets) > maxMounts {
		return naming.Invalidf("", "too many mounts: %d (the limit is %d)", len(targets), maxMounts)
	}
	taken := map[string]bool{}
	for _, target := range targets {
		clean := path.Clean(target)
		switch {
		case !path.IsAbs(target) || clean == "/" || !isValidPath(target):
			return naming.Invalidf("use an absolute path other than /", "invalid mount path %q", target)
		case IsReservedPath(clean):
			return reservedPathError(target)
		case taken[clean]:
			return naming.Invalidf("remove one of them", "two volumes are mounted at %s", clean)
		}
		taken[clean] = true
	}
	return nil
}

// checkProcessMounts validates the volumes of a template without an image.
func (t Template) checkProcessMounts() error {
	if len(t.Volumes) > maxMounts {
		return naming.Invalidf("", "too many mounts: %d (the limit is %d)", len(t.Volumes), maxMounts)
	}
	for i, v := range t.Volumes {
		dir := path.Clean(v.Path) + "/"
		overlaps := func(p string) bool {
			p = path.Clean(p) + "/"
			return strings.HasPrefix(p, dir) || strings.HasPrefix(dir, p)
		}
		switch err := v.checkSource(); {
		case err != nil:
			return err
		case !filepath.IsLocal(v.Path) || dir == "./" || !isValidPath(v.Path):
			return naming.Invalidf("without an image, use a path in the working directory, such as data",
				"invalid mount path %q for volume %s", v.Path, v.Name)
		case path.IsAbs(t.Dir):
			return naming.Invalidf("use --source instead of --dir", "cannot mount volume %s in %s, which instances share", v.Name, t.Dir)
		case slices.ContainsFunc(t.Volumes[:i], func(o VolumeMount) bool { return overlaps(o.Path) || o.EnvName() == v.EnvName() }),
			slices.ContainsFunc(t.Secrets, func(s SecretRef) bool { return s.Path != "" && overlaps(s.Path) }):
			return naming.Invalidf("choose another path", "the mount path %s conflicts with another volume or a secret file", v.Path)
		}
	}
	return nil
}

// RetiredVolumeHint tells the user what to do about a volume whose host was retired.
const RetiredVolumeHint = "declare a volume with a new name, holding the restored data or empty to start afresh, and mount that"

// VolumeCopyHint tells the user how to copy the files of a volume on any runtime.
const VolumeCopyHint = "copy the files with `fairlead run NAME -- tar -c -C PATH . >FILE` and `fairlead run NAME -- tar -x -C PATH <FILE`"

// VolumeMoveHint tells the user how to take a workload's data to another runtime or namespace.
const VolumeMoveHint = "to move it, stop the workload with `fairlead scale NAME 0`, and " + VolumeCopyHint +
	"; between those commands, deploy it to its new place with a volume that has a new name"

// missingVolume describes the first of the revision's volumes that a host lacks, or returns "".
func (f hostFilter) missingVolume(host string) string {
	if f.commandHost != "" && f.commandHost != host {
		return "a command on host " + f.commandHost + " writes to its network volume"
	}
	for _, v := range f.template.AllVolumes() {
		volume := f.cluster.Volume(v.Name)
		switch home := volume.Host; {
		case home == "" || home == host:
		case f.cluster.IsRetired(home):
			return fmt.Sprintf("volume %s was on the retired host %s: %s", v.Name, home, f.cluster.LostDataHint(v.Name))
		case f.cluster.Hosts[home].Kubernetes || f.cluster.Hosts[host].Kubernetes:
			return fmt.Sprintf("the data of volume %s is on %s; %s", v.Name, home, VolumeMoveHint)
		default:
			return fmt.Sprintf("the data of volume %s is on host %s", v.Name, home)
		}
		if err := f.cluster.checkVolumeKnown(v); err != nil && !v.OnNetwork() {
			return err.Error()
		}
		if !volume.Managed && !f.cluster.IsNewVolume(v.Name) && !slices.Contains(f.cluster.Hosts[host].Volumes, v.Name) {
			if h := f.cluster.Hosts[host]; h.Kubernetes && !h.Connected {
				continue // the work waits for the runtime, which then has its claims checked
			} else if h.Kubernetes {
				return "missing volume: create a claim with the data of " + v.Name + ", and add it to runtime.allow.claims"
			}
			return fmt.Sprintf("missing volume: start the host with --volume %s=DIR", v.Name)
		}
	}
	return ""
}

// ErrHostsReconnecting is the error of a check that must wait until hosts have had time to connect.
var ErrHostsReconnecting = errors.New("hosts are still reconnecting")

// checkVolumeKnown returns an error if v's data is missing. It also does if v needs a single writer or would be
// created, and a host that has not reported may write to the volume or have its data.
func (cs *ClusterState) checkVolumeKnown(v VolumeMount) error {
	if !v.OnNetwork() && cs.HostOfVolume(v.Name) != "" {
		if stored := cs.Volume(v.Name); cs.LostPeriod.EndedAfter(stored.Created) && stored.Surveyed != cs.LostPeriod.To && !v.ReadOnly {
			if err := cs.CheckReconciled(); err != nil { // another host may have newer data
				return fmt.Errorf("cannot use volume %s yet: %w", v.Name, err)
			}
		}
		return cs.checkDataPresent(v.Name) // the host that has the data admits one writer
	}
	if !v.SingleWriter() && !cs.IsNewVolume(v.Name) {
		return nil
	}
	if err := cs.CheckReconciled(); err != nil {
		return fmt.Errorf("cannot use volume %s yet: %w", v.Name, err)
	}
	if host := cs.DoubtfulVolumes()[v.Name]; host != "" {
		return fmt.Errorf("volume %s may have been written on the retired host %s after the restored backup: %s", v.Name, host, RetiredVolumeHint)
	}
	return nil
}

// VolumeWriters returns what a host reports about the writable mounts of a slot with this assignment.
func (a Assignment) VolumeWriters() (out []fleet.VolumeWriter) {
	for _, v := range a.Template.AllVolumes() {
		if !v.ReadOnly {
			out = append(out, fleet.VolumeWriter{
				Volume: v.Name, SubPath: v.SubPath, Shared: v.Shared,
				Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Task: a.RunsTasks(),
			})
		}
	}
	return out
}

// CheckVolumes returns an error if an instance of t could give a volume a second writer, or miss its
// data. It relies on hosts' reports, because a restored store does not know every writer. It disregards
// the writers for which isOwn is true. Another writer is a [saga.Failure] with [FailureVolumeInUse].
func (cs *ClusterState) CheckVolumes(t Template, isOwn func(host string, w fleet.VolumeWriter) bool) error {
	for _, v := range t.AllVolumes() {
		if err := cs.checkVolumeKnown(v); err != nil {
			return err
		}
		host, other := "", fleet.VolumeWriter{}
		for name, h := range cs.Hosts {
			for _, w := range h.VolumeWriters {
				// A host that has shut down resumes only the slots that the store cannot judge.
				gone := cs.IsRetired(name) || h.Left && !cs.LostPeriod.Created(w.RevisionUID)
				conflicts := v.ConflictsWith(VolumeMount{Name: w.Volume, SubPath: w.SubPath, Shared: w.Shared})
				if conflicts && !gone && !isOwn(name, w) && (host == "" || name < host) {
					host, other = name, w
				}
			}
		}
		if host != "" {
			return cs.volumeInUseError(host, other)
		}
	}
	return nil
}

func (cs *ClusterState) volumeInUseError(host string, w fleet.VolumeWriter) error {
	advice := fmt.Sprintf("run `fairlead delete %s`, or keep it and delete this workload", w.Service)
	if !cs.Hosts[host].Connected {
		advice = fmt.Sprintf("reconnect the host, or shut it down and run `fairlead cluster hosts retire %s`", host)
	} else if w.Task {
		advice = "wait for its task or command to finish"
	}
	return &saga.Failure{
		Code:   FailureVolumeInUse,
		Reason: fmt.Sprintf("cannot write to volume %s: %s on host %s writes to it; %s", w.Volume, w.Revision, host, advice),
	}
}

// CheckVolumes is [ClusterState.CheckVolumes] for an instance of the service that is to start on host
// now. If host is "", the exclusive handover is still to come, and will stop the service's other writers.
func (s *Snapshot) CheckVolumes(t Template, host string, cs *ClusterState) error {
	return cs.CheckVolumes(t, func(writerHost string, w fleet.VolumeWriter) bool {
		writer := s.Revision(w.Revision).Value
		recorded := writer.UID == w.RevisionUID
		if IsCommandOf(s.Service, w) && !t.IsDatabase() {
			return host == "" || host == writerHost // placement keeps the instance on that host
		}
		if w.Task && recorded && writer.Release.Slot.Host == writerHost { // deploys wait for a release command
			return host == "" || host == writerHost && !writer.Release.MayRun()
		}
		return !w.Task && w.Service == s.Service && (recorded || t.Exclusive() && (host == "" || host == writerHost))
	})
}
