package host

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// managedVolumes creates, copies and deletes the volumes that the host does not declare. It is safe for
// concurrent use.
type managedVolumes struct {
	store    container.ManagedVolumes
	dir      *statedir.Dir
	declared map[string]string
	table    *slotTable
	pods     *kube.Driver // if it is set, it has the volumes instead of store
	sizes    *sizeCache

	mu sync.Mutex // taken before table.mu
	// known lists the volumes that the host has ever declared or had. It never creates one of them, because
	// an instance would take the empty directory for its data.
	known  []string
	writes map[string]int // counts the launches that can write to each volume
}

// knownVolumesRecord is the saved form of [managedVolumes.known].
type knownVolumesRecord struct {
	Names []string `json:"names"`
}

func openManagedVolumes(dir *statedir.Dir, declared map[string]string, table *slotTable) (*managedVolumes, error) {
	r, err := statedir.ReadOrReset[knownVolumesRecord](dir, fileKnownVolumes)
	if err != nil {
		return nil, err
	}
	m := &managedVolumes{
		store: container.ManagedVolumes(dir.Path(dirVolumes)), dir: dir, declared: declared, table: table,
		known: r.Names, writes: map[string]int{}, sizes: newSizeCache(),
	}
	for name := range declared {
		if m.store.Has(name) {
			return nil, errcode.New(errcode.Invalid, "declare another name, or first move the files and remove their parent directory",
				"cannot declare volume %s: the host already keeps its data in %s", name, m.store.Path(name))
		}
	}
	m.remember(slices.Collect(maps.Keys(declared))...)
	return m, nil
}

// remember adds to the known volumes, and returns them all.
func (m *managedVolumes) remember(names ...string) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.rememberLocked(names...); err != nil { // a full disk must not stop the host
		m.dir.Log.Error("cannot record the host's volumes", "error", err)
	}
	return m.known
}

func (m *managedVolumes) rememberLocked(names ...string) error {
	return m.saveLocked(slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.known, names)))))
}

func (m *managedVolumes) saveLocked(known []string) error {
	if slices.Equal(known, m.known) {
		return nil
	}
	if err := m.dir.WriteWithBackup(fileKnownVolumes, knownVolumesRecord{known}); err != nil {
		return err
	}
	m.known = known
	return nil
}

// provide creates the new volumes of an instance that has claimed them and is about to start. The leader assigns an
// instance only to the host that has, or is to create, its volumes.
func (m *managedVolumes) provide(t workload.Template) error {
	mounts := t.AllVolumes()
	if len(mounts) == 0 {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, v := range mounts {
		switch {
		case m.declared[v.Name] != "" || m.store.Has(v.Name):
		case !workload.CanManageVolume(v.Name):
			return errcode.New(errcode.Invalid, "", "missing volume: start the host with --volume %s=DIR", v.Name)
		case slices.Contains(m.known, v.Name):
			return errcode.New(errcode.Invalid, "", "missing volume: the host no longer has or declares %s; start it with "+
				"--volume %[1]s=DIR, or %s", v.Name, workload.LostVolumeHint(v.Name))
		default:
			if err := m.store.Create(v.Name); err != nil {
				return fmt.Errorf("cannot create volume %s: %w", v.Name, err)
			}
		}
		if !v.ReadOnly {
			m.writes[v.Name]++
		}
	}
	return m.rememberLocked(t.VolumeNames()...)
}

// Reasons of the errors of a volume's actions.
const (
	reasonVolumeInUse    = "VolumeInUse"
	reasonVolumeNotEmpty = "VolumeNotEmpty"
)

// perform runs a command, whose input and output are on stream.
func (m *managedVolumes) perform(ctx context.Context, cmd *pb.VolumeCommand, stream io.ReadWriter, notify func(string)) error {
	name := cmd.GetVolume()
	if cmd.GetAction() == workload.VolumeMeasure && m.pods == nil && (m.declared[name] != "" || m.store.Has(name)) {
		size, err := m.size(ctx, name)
		if err == nil {
			_, err = fmt.Fprint(stream, size)
		}
		return err
	}
	if !workload.CanManageVolume(name) || m.declared[name] != "" {
		return errcode.New(errcode.Invalid, "", "volume %s is not managed by its host", name)
	}
	switch action := cmd.GetAction(); {
	case m.pods != nil && action != workload.VolumeDelete: // only the workload's own image and user can be sure of access to the files
		return errcode.New(errcode.Invalid, "use a snapshot of its claim, or "+workload.VolumeCopyHint,
			"cannot %s volume %s on a Kubernetes runtime", action, name)
	case action == workload.VolumeImport && cmd.GetRestart() && cmd.GetForce():
		return m.replaceInUse(ctx, name, cmd.GetLimitBytes(), stream, nil)
	case action == workload.VolumeSwap && m.store.Has(name):
		return m.replaceInUse(ctx, name, cmd.GetLimitBytes(), stream, stream)
	case action == workload.VolumeRehearseImport:
		return m.rehearseImport(ctx, stream)
	case action == workload.VolumeImport:
		return m.replace(ctx, name, cmd.GetForce(), cmd.GetLimitBytes(), stream)
	case action == workload.VolumeDelete && m.pods != nil: // an instance that still waits for the claim is no obstacle
		if err := m.pods.DeleteVolume(ctx, name); err != nil {
			return err
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.saveLocked(slices.DeleteFunc(slices.Clone(m.known), func(known string) bool { return known == name }))
	case action == workload.VolumeDelete:
		return m.remove(name)
	case !m.store.Has(name):
		return errcode.New(errcode.NotFound, "", "the host does not have the data of volume %s", name)
	case action == workload.VolumeExport:
		return m.export(ctx, name, cmd.GetForce(), stream, notify)
	case action == workload.VolumeLimit:
		m.mu.Lock() // so that no import replaces the data meanwhile
		defer m.mu.Unlock()
		return m.store.SetLimit(name, cmd.GetLimitBytes())
	}
	return errcode.New(errcode.Invalid, "upgrade the host", "the host cannot %s a volume", cmd.GetAction())
}

// checkUnused returns an error if a running or starting instance mounts the volume, or with onlyWriters, may write to it.
func (m *managedVolumes) checkUnused(name string, onlyWriters bool, alternative string) error {
	m.table.mu.Lock()
	defer m.table.mu.Unlock()
	for _, r := range m.table.volumeUsersLocked() {
		if a := r.Assignment; slices.ContainsFunc(a.Template.AllVolumes(), func(v workload.VolumeMount) bool {
			return v.Name == name && (!onlyWriters || !v.ReadOnly)
		}) {
			return errcode.New(errcode.Conflict, a.Template.StopHint(a.Service)+alternative, "volume %s is in use by %s", name, a.Service).
				WithReason(reasonVolumeInUse)
		}
	}
	return nil
}

func (m *managedVolumes) writeCount(name string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.writes[name]
}

// export refuses a volume that may be written at any time before the archive is complete, unless it is forced.
func (m *managedVolumes) export(ctx context.Context, name string, force bool, w io.Writer, notify func(string)) error {
	const alternative = "; or add --force to accept a copy that may be inconsistent"
	before := m.writeCount(name)
	inUse := m.checkUnused(name, true, alternative)
	if inUse != nil && !force {
		return inUse
	}
	bulk := bufio.NewWriterSize(w, bulkChunkBytes)
	err := m.store.Export(ctx, name, bulk, func() error {
		switch {
		case inUse == nil && m.writeCount(name) == before:
		case force:
			notify("volume " + name + " was in use, so the archive may be inconsistent")
		default:
			return errcode.New(errcode.Conflict, "try again"+alternative, "a writer of volume %s started during the export", name).WithReason(reasonVolumeInUse)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return bulk.Flush()
}

// replace makes an archive the volume's contents. It changes nothing unless it succeeds.
func (m *managedVolumes) replace(ctx context.Context, name string, force bool, limit int64, archive io.Reader) error {
	check := func() error {
		if err := m.checkUnused(name, false, ""); err != nil || force {
			return err // even with force, because the instance would go on writing to the deleted files
		}
		if empty, err := m.store.IsEmpty(ctx, name); err != nil || empty {
			return err
		}
		return errcode.New(errcode.Conflict, "to replace its data, add --force", "volume %s is not empty", name).WithReason(reasonVolumeNotEmpty)
	}
	if err := check(); err != nil {
		return err
	}
	detached, err := m.unpack(ctx, name, limit, archive)
	defer m.discard(detached)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := cmp.Or(check(), ctx.Err()); err != nil {
		return err
	}
	return m.store.Exchange(name, detached)
}

// unpack extracts the future data of a volume, and gives that its size limit. The caller must discard the result.
func (m *managedVolumes) unpack(ctx context.Context, name string, limit int64, archive io.Reader) (container.DetachedVolume, error) {
	detached, err := m.store.Unpack(ctx, archive)
	if err == nil && limit > 0 {
		err = detached.SetLimit(name, limit)
	}
	return detached, err
}

// remove deletes a volume, and lets the host create it again.
func (m *managedVolumes) remove(name string) error {
	var detached container.DetachedVolume
	defer func() { m.discard(detached) }()
	m.mu.Lock()
	defer m.mu.Unlock()
	err := m.checkUnused(name, false, "")
	if err == nil {
		detached, err = m.store.Detach(name)
	}
	if err != nil {
		return err
	}
	return m.saveLocked(slices.DeleteFunc(slices.Clone(m.known), func(known string) bool { return known == name }))
}

func (m *managedVolumes) discard(all ...container.DetachedVolume) {
	for _, d := range all {
		if err := d.Remove(); err != nil {
			m.dir.Log.Error("cannot delete the files of a volume; they will be deleted when the host next starts", "error", err)
		}
	}
}

// addProcessVolumes adds a process's volumes to spec and its environment. The caller must close them once the
// process has started.
func (m *managedVolumes) addProcessVolumes(spec *driver.Spec) error {
	if spec.Template.IsContainer() {
		return nil
	}
	for i, v := range spec.Template.Volumes {
		volume, err := m.processVolume(v, filepath.Join(spec.Dir, "volume-"+strconv.Itoa(i)), spec.User)
		if err != nil {
			return fmt.Errorf("cannot mount volume %s: %w", v.Name, err)
		}
		spec.Volumes, spec.Env[v.EnvName()] = append(spec.Volumes, volume), volume.Path
	}
	return nil
}

// processVolume prepares one mount. Another user cannot enter the host's directory, and so gets a mount that only its
// instance sees. Removing the instance's directory therefore never reaches the data.
func (m *managedVolumes) processVolume(v workload.VolumeMount, mountPoint string, user *driver.User) (out driver.Volume, err error) {
	dir := m.declared[v.Name]
	if dir == "" {
		if dir, err = m.store.Path(v.Name), m.store.InitializeForProcess(v); err != nil {
			return out, err
		}
	}
	if user == nil {
		out.Path, err = container.ProcessVolume(dir, v)
		return out, err
	}
	tree, err := container.IsolatedProcessVolume(dir, v, user.Credential)
	if err != nil {
		return out, err
	}
	if info, _ := tree.Stat(); info != nil && !info.IsDir() {
		err = os.WriteFile(mountPoint, nil, 0o600)
	} else {
		err = fsutil.MkdirExact(mountPoint, 0o700)
	}
	if err != nil {
		return out, errors.Join(err, tree.Close())
	}
	return driver.Volume{Path: mountPoint, Mount: tree}, nil
}

// linkVolumes makes a process's volumes appear in its copy of the source directory, in place of what is there.
func linkVolumes(root *os.Root, spec *driver.Spec, uid, gid int) error {
	for i, v := range spec.Template.Volumes {
		name := filepath.Join(spec.Template.Dir, v.Path)
		err := root.MkdirAll(filepath.Dir(name), 0o755)
		for dir := filepath.Dir(name); dir != "." && err == nil; dir = filepath.Dir(dir) {
			err = root.Lchown(dir, uid, gid)
		}
		if err = cmp.Or(err, root.RemoveAll(name), root.Symlink(spec.Volumes[i].Path, name)); err != nil {
			return errcode.New(errcode.Invalid, "", "cannot put volume %s at %s: %w", v.Name, v.Path, err)
		}
	}
	return nil
}
