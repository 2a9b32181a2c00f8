package manifest

import (
	"cmp"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func (c converter) volumes() {
	byName := map[string]volume{}
	for i, v := range c.pod.Volumes {
		at := elementPath(podPath+".volumes", i)
		if _, duplicate := byName[v.Name]; duplicate {
			c.add(Invalid, at, "duplicate volume %s", v.Name)
		}
		byName[v.Name] = v
		if v != (volume{Name: v.Name}) { // otherwise it defaults to emptyDir
			c.exactlyOne(at, "secret, configMap, emptyDir, csi, nfs and persistentVolumeClaim",
				v.Secret != nil, v.ConfigMap != nil, v.EmptyDir != nil, v.CSI != nil, v.NFS != nil, v.Claim != nil)
		}
		if c.pod.mountCount(v.Name) == 0 {
			c.add(NoEffect, at, "has no effect, because it is not mounted")
		}
	}
	for i, name := range c.doc.Fairlead.SharedVolumes {
		if !byName[name].isOnHost() {
			c.add(Invalid, elementPath("fairlead.sharedVolumes", i), "there is no persistentVolumeClaim, nfs or csi volume %q", name)
		}
	}
}

func (c converter) mounts() {
	byName := map[string]volume{}
	for _, v := range c.pod.Volumes {
		byName[v.Name] = v
	}
	mounted := map[[2]string]bool{} // by volume and subPath
	for i, m := range c.container.VolumeMounts {
		at, dir := elementPath(c.path+".volumeMounts", i), [2]string{m.Name, m.SubPath}
		switch v, ok := byName[m.Name]; {
		case !ok:
			c.add(Invalid, at+".name", "there is no volume %q", m.Name)
		case v.Secret != nil:
			c.mountFiles(at, m, *v.Secret, false)
		case v.ConfigMap != nil:
			c.mountFiles(at, m, secretVolume(*v.ConfigMap), true)
		case v.isOnHost():
			c.mountHostVolume(at, m, v)
		case !c.t.IsContainer():
			c.add(Unsupported, at, "an emptyDir volume needs an image; a process has its own working directory")
		case mounted[dir]:
			c.add(Unsupported, at, "an emptyDir volume can be mounted only once in each container")
		default:
			mounted[dir] = true
			c.mountEmptyDir(at, m)
			c.limitEmptyDir(at, m, *cmp.Or(v.EmptyDir, &emptyDir{}))
		}
	}
}

func (c converter) mountEmptyDir(at string, m volumeMount) {
	out := &c.t.Container
	if m.ReadOnly {
		out.ReadOnlyDirs = append(out.ReadOnlyDirs, m.MountPath)
	} else {
		out.EmptyDirs = append(out.EmptyDirs, m.MountPath)
	}
	if c.pod.mountCount(m.Name) == 1 {
		return
	}
	if m.SubPath != "" {
		c.add(Unsupported, at+".subPath", "is not supported in an emptyDir volume that containers share; mount the whole volume")
	}
	if out.EmptyDirNames == nil {
		out.EmptyDirNames = map[string]string{}
	}
	out.EmptyDirNames[m.MountPath] = m.Name
}

// limitEmptyDir applies the medium and size of an emptyDir volume.
func (c converter) limitEmptyDir(at string, m volumeMount, v emptyDir) {
	size, err := userfile.Size(v.SizeLimit)
	c.check(at, err)
	switch {
	case v == emptyDir{}:
	case v.Medium == "" && v.MountOptions != "":
		c.add(Invalid, at, "the mountOptions of volume %s need medium: Memory", m.Name)
	case v.Medium == "":
		c.add(NoEffect, at, "the sizeLimit of volume %s has no effect without medium: Memory", m.Name)
	case c.pod.mountCount(m.Name) > 1:
		c.add(Unsupported, at, "volume %s cannot be in memory, because containers share it; to keep it on the instance's disk, remove medium and sizeLimit", m.Name)
	case !m.ReadOnly:
		options := cmp.Or(v.MountOptions, "exec")
		if size > 0 {
			options += fmt.Sprint(",size=", size)
		}
		c.check(at, workload.CheckTmpfsOptions(options))
		if c.t.Container.Tmpfs == nil {
			c.t.Container.Tmpfs = map[string]string{}
		}
		c.t.Container.Tmpfs[m.MountPath] = options
	}
}

func (c converter) mountFiles(at string, m volumeMount, v secretVolume, isConfigMap bool) {
	mount := func(key, target string, allKeys bool, mode fileMode) {
		ref := keyRef{Name: v.Name, Key: key, Version: v.Version, Optional: v.Optional}.secretRef(isConfigMap)
		ref.Path, ref.AllKeys = target, allKeys
		access := workload.FileAccess{Owner: v.Owner, Mode: fs.FileMode(cmp.Or(mode, v.Mode))}
		if c.t.IsContainer() {
			ref.FileAccess = access
		} else if access != (workload.FileAccess{}) {
			c.add(NoEffect, at, "a mode or owner has no effect without an image: only the process's user can read the file")
		}
		c.addSecretRef(at, isConfigMap, ref)
	}
	selected := slices.IndexFunc(v.Items, func(item volumeItem) bool { return item.Path == m.SubPath })
	switch {
	case m.MountPath == "":
		c.add(Invalid, at+".mountPath", "is required")
	case len(v.Items) == 0:
		mount(m.SubPath, m.MountPath, m.SubPath == "", 0)
	case m.SubPath == "":
		if c.t.IsContainer() {
			c.t.Container.ReadOnlyDirs = append(c.t.Container.ReadOnlyDirs, m.MountPath)
		}
		for _, item := range v.Items {
			if !filepath.IsLocal(item.Path) {
				c.add(Invalid, at, "item path %q is outside volume %s", item.Path, m.Name)
			}
			mount(item.Key, path.Join(m.MountPath, item.Path), false, item.Mode)
		}
	case selected >= 0:
		mount(v.Items[selected].Key, m.MountPath, false, v.Items[selected].Mode)
	default:
		c.add(Invalid, at+".subPath", "volume %s has no item with this path", m.Name)
	}
}

func (v volume) isOnHost() bool { return v.CSI != nil || v.NFS != nil || v.Claim != nil }

func (c converter) mountHostVolume(at string, m volumeMount, v volume) {
	var out workload.VolumeMount
	switch {
	case v.CSI != nil:
		out = c.bucketMount(at, *v.CSI)
	case v.NFS != nil:
		out.Name, out.ReadOnly = v.NFS.Server+":"+path.Clean(v.NFS.Path), v.NFS.ReadOnly
	default:
		out.Name, out.ReadOnly, out.NoCopy = v.Claim.Name, v.Claim.ReadOnly, v.Claim.NoCopy
		out.BackupCommand = v.Claim.BackupCommand
	}
	if out.SubPath != "" && m.SubPath != "" { // a link at subPath could lead out of only-dir
		c.add(Unsupported, at+".subPath", "cannot be combined with only-dir; put the whole path in one of them")
	}
	out.Path, out.SubPath, out.ReadOnly = m.MountPath, cmp.Or(m.SubPath, out.SubPath), out.ReadOnly || m.ReadOnly
	out.Shared = !out.ReadOnly && slices.Contains(c.doc.Fairlead.SharedVolumes, m.Name)
	if part := (workload.Template{Volumes: []workload.VolumeMount{out}}); c.t.IsContainer() {
		c.checkPart(at, part)
	} else {
		part.Command = []string{"program"}
		c.check(at, part.Validate())
	}
	if !workload.CanManageVolume(out.Name) {
		c.add(NeedsVolume, at, "needs a host volume: mount the storage on a host, and start it with --volume %s=DIR", out.Name)
	}
	c.t.Volumes = append(c.t.Volumes, out)
}

// bucketMount applies the gcsfuse options that limit access to a bucket.
func (c converter) bucketMount(at string, v csiVolume) workload.VolumeMount {
	out := workload.VolumeMount{Name: service.BucketVolumePrefix + v.Bucket.Name, ReadOnly: v.ReadOnly}
	if v.Bucket.Name == "" {
		c.add(Invalid, at, "the volume has no bucketName")
	}
	for option := range strings.SplitSeq(v.Bucket.MountOptions, ",") {
		option = strings.TrimLeft(strings.TrimSpace(option), "-")
		switch dir, isOnlyDir := strings.CutPrefix(option, "only-dir="); {
		case isOnlyDir:
			out.SubPath = strings.Trim(dir, "/")
		case option == "ro" || option == "o=ro":
			out.ReadOnly = true
		case strings.Contains(strings.ToLower(option), "only"):
			c.add(Unsupported, at, "the mount option %q is not supported; use only-dir=DIR or ro, separated by commas", option)
		case option != "":
			c.add(NoEffect, at, "the mount option %q has no effect; use it when mounting the bucket on the host", option)
		}
	}
	return out
}
