package compose

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// mount is a volume, a secret, files of the project or, if it is none of these, an empty directory.
type mount struct {
	field    string // in the service
	target   string
	readOnly bool

	volume, subPath string
	noCopy          bool
	backupCommand   string
	dataDir         string // the directory of the project that the volume stands for

	secret string              // one that has a single value
	files  map[string][]byte   // by path below target; a single file has the path "."
	access workload.FileAccess // of the secret

	tmpfs string // the options of an empty directory that is in memory
}

// Limits on the files of one mount. They become a secret, and each is mounted separately.
const (
	maxFiles     = 100
	maxFileBytes = workload.MaxSecretBytes
)

// findMounts collects w's volumes, files, secrets and configs.
func (t *translator) findMounts(w *draft) {
	for i, v := range w.Volumes {
		m := mount{field: fmt.Sprintf("volumes[%d]", i), target: path.Clean(v.Target), readOnly: v.ReadOnly}
		if v.Volume != nil {
			m.subPath, m.noCopy = v.Volume.Subpath, v.Volume.NoCopy
		}
		m.backupCommand = t.backupCommand(w.at(m.field), v)
		t.checkMountOptions(w.at(m.field), v)
		switch {
		case v.Type == types.VolumeTypeBind:
			if !t.bind(w, &m, v.Source, v.Bind == nil || bool(v.Bind.CreateHostPath)) {
				continue
			}
		case v.Type == types.VolumeTypeTmpfs:
			m.tmpfs = tmpfsOptions(v)
		case v.Type != types.VolumeTypeVolume:
			t.refuse(w.at(m.field), "the type "+v.Type, "")
		case v.Source != "":
			m.volume = t.namedVolume(v.Source)
		case w.GetScale() > 1:
			if !isIgnored(m.target, w.ext.IgnoreImageVolumes) {
				t.add(manifest.Unsupported, w.at(m.field), "replicas cannot each keep an anonymous volume; name the volume to share it, "+
					"or list %s in x-fairlead.ignoreImageVolumes if its files may be lost", m.target)
			}
		default:
			m.volume = t.claim("volume", w.Name+m.target, w.at(m.field), w.at(m.field))
		}
		w.mounts = append(w.mounts, m)
	}
	for _, entry := range w.Tmpfs {
		target, options, _ := strings.Cut(entry, ":")
		m := mount{field: "tmpfs", target: path.Clean(target), tmpfs: cmp.Or(options, "rw")}
		if err := workload.CheckTmpfsOptions(m.tmpfs); err != nil {
			t.add(manifest.Unsupported, w.at("tmpfs"), "%v", err)
			continue
		}
		w.mounts = append(w.mounts, m)
	}
	for _, s := range w.Secrets {
		t.mountObject(w, "secrets", types.FileReferenceConfig(s), types.FileObjectConfig(t.project.Secrets[s.Source]))
	}
	for _, c := range w.Configs {
		t.mountObject(w, "configs", types.FileReferenceConfig(c), types.FileObjectConfig(t.project.Configs[c.Source]))
	}
}

// tmpfsOptions converts the long syntax of a tmpfs to mount options.
func tmpfsOptions(v types.ServiceVolumeConfig) string {
	options, in := "rw", cmp.Or(v.Tmpfs, &types.ServiceVolumeTmpfs{})
	if v.ReadOnly {
		options = "ro"
	}
	if in.Size > 0 {
		options += fmt.Sprint(",size=", int64(in.Size))
	}
	if in.Mode != 0 {
		options += fmt.Sprintf(",mode=%04o", in.Mode)
	}
	return options
}

// backupCommand returns the command that any of w's mounts declares for a volume.
func (w *draft) backupCommand(volume string) string {
	for _, m := range w.mounts {
		if m.volume == volume && m.backupCommand != "" {
			return m.backupCommand
		}
	}
	return ""
}

// backupCommand returns the only field that a mount's x-fairlead may have.
func (t *translator) backupCommand(at string, v types.ServiceVolumeConfig) string {
	extension, given := v.Extensions["x-fairlead"]
	fields, _ := extension.(map[string]any)
	command, ok := fields["backupCommand"].(string)
	if given && (!ok || len(fields) != 1 || v.Type != types.VolumeTypeVolume) {
		t.add(manifest.Invalid, at+".x-fairlead", "takes only backupCommand, a string, and only for a volume")
	}
	return command
}

func (t *translator) checkMountOptions(at string, v types.ServiceVolumeConfig) {
	t.check(at, v, mountFields)
	t.check(at+".volume", v.Volume, volumeOptionFields)
	t.check(at+".tmpfs", v.Tmpfs, tmpfsFields)
	t.check(at+".bind", v.Bind, bindFields)
	if v.Bind == nil {
		return
	}
	if p := v.Bind.Propagation; p != "" && !hasWord("private rprivate", p) {
		t.refuse(at+".bind.propagation", p, "")
	}
}

// fileAccess returns the owner and mode of a secret or config.
func (t *translator) fileAccess(at string, ref types.FileReferenceConfig) (access workload.FileAccess) {
	if ref.UID != "" || ref.GID != "" {
		access.Owner = ref.UID + ":" + ref.GID
	}
	if ref.Mode == nil {
		return access
	}
	if *ref.Mode <= 0 || *ref.Mode > 0o777 {
		t.add(manifest.Invalid, at, "invalid mode %#o for %s; use an octal number such as 0440", int64(*ref.Mode), ref.Source)
		return access
	}
	access.Mode = fs.FileMode(*ref.Mode)
	return access
}

func (t *translator) namedVolume(key string) string {
	v, at := t.project.Volumes[key], "volumes."+key
	if t.check(at, v, volumeFields); v.Driver != "" && v.Driver != "local" {
		t.refuse(at+".driver", v.Driver, externalVolumeAdvice)
	}
	if bool(v.External) && t.preview == nil {
		return cmp.Or(v.Name, key)
	}
	name := t.claim("volume", key, at, at)
	if v.External {
		t.add(manifest.Differs, at+".external", "the preview has its own volume instead, %s", name)
		return name
	}
	if v.Name != "" && v.Name != name && v.Name != t.project.Name+"_"+key {
		t.add(manifest.Differs, at+".name", "the volume is named %s; to use the volume %s, add external: true", name, v.Name)
		t.claim("named volume", v.Name, at, at) // in Compose, two with one name would share their files
	}
	return name
}

// mountObject mounts a secret or a config. Both become secrets.
func (t *translator) mountObject(w *draft, section string, ref types.FileReferenceConfig, o types.FileObjectConfig) {
	at, dir, suffix := section+"."+ref.Source, "/run/secrets", ""
	if section == "configs" {
		dir, suffix = "/", ".config"
	}
	m := mount{field: section, target: cmp.Or(ref.Target, ref.Source), readOnly: true, secret: cmp.Or(o.Name, ref.Source)}
	m.access = t.fileAccess(w.at(section), ref)
	if !path.IsAbs(m.target) {
		m.target = path.Join(dir, m.target)
	}
	if t.check(at, o, fileFields); !o.External {
		value := []byte(o.Content)
		if o.File != "" && !t.inProject(o.File) {
			t.refuse(at+".file", "the host path "+o.File, "move it into the project, or use `fairlead secret set` and mark it external")
		} else if o.File != "" {
			files, err := t.readFiles(o.File)
			if value = files["."]; err != nil || value == nil {
				t.add(manifest.Invalid, at+".file", "cannot read %s: %v", t.relative(o.File), cmp.Or(err, errors.New("it is not a file")))
			}
		} else if o.Environment != "" && o.Content == "" {
			t.add(manifest.Invalid, at+".environment", "the variable %s is not set", o.Environment)
		}
		m.secret = t.claim(strings.TrimSuffix(section, "s"), ref.Source, at, at) + suffix
		if t.secrets[m.secret] = (workload.SecretValues{"value": value}); section == "configs" {
			m.files = map[string][]byte{".": value} // for findCalls
		}
	}
	if t.preview != nil {
		t.shareObject(at, ref.Source, m.secret, bool(o.External))
	}
	w.mounts = append(w.mounts, m)
}

// relative returns a path relative to the project's directory, for messages and names.
func (t *translator) relative(name string) string {
	if rel, err := filepath.Rel(t.project.WorkingDir, name); err == nil {
		return filepath.ToSlash(rel)
	}
	return name
}

// configDirs are the directories of a container that programs only read, even if the file lets them write.
var configDirs = naming.LazyRegexp(`^/(etc|usr/local/etc|usr/share/nginx|docker-entrypoint[^/]*)(/|$)`)

// bind completes m for a bind mount, and reports whether to mount it. The path is on the user's machine, so the
// container can get a read-only copy of what it holds, or a volume in its place, but never both.
func (t *translator) bind(w *draft, m *mount, source string, create bool) bool {
	at, rel := w.at(m.field), t.relative(source)
	switch {
	case source == "/etc/localtime" || source == "/etc/timezone":
		if w.Environment["TZ"] == nil {
			t.add(manifest.NoEffect, at, "%s is not mounted; for a time zone other than UTC, set the variable TZ", source)
		}
		return false
	case hasWord("docker.sock podman.sock containerd.sock", filepath.Base(source)):
		t.refuse(at, "the Docker socket", "")
		return false
	case !t.inProject(source):
		t.refuse(at, "the host path "+source, "use a named volume, or "+externalVolumeAdvice)
		return false
	}
	files, err := t.readFiles(source)
	content, isFile := files["."]
	absent := errors.Is(err, fs.ErrNotExist) && len(files) == 0
	if info, _ := os.Stat(source); info != nil {
		absent, isFile = false, !info.IsDir()
	}
	ext := path.Ext(strings.TrimPrefix(path.Base(m.target), "."))
	switch {
	case absent && !create:
		t.add(manifest.Invalid, at, "%s does not exist, and create_host_path is false", rel)
	case absent && ext != "" && ext != ".d":
		t.add(manifest.Invalid, at, "the file %s does not exist; if it is a directory, create it", rel)
	case absent || err == nil && len(files) == 0:
		m.dataDir = source
		return true
	case isFile && !m.readOnly && err == nil && (len(content) == 0 || bytes.IndexByte(content, 0) >= 0):
		t.add(manifest.Unsupported, at, "%s appears to hold data, but a mounted file is read-only; "+
			"mount a named volume on its directory, or add :ro", rel)
	case err == nil && (m.readOnly || isFile || configDirs().MatchString(m.target) || w.server.database && areScripts(m.target, files)):
		if m.files = files; !m.readOnly {
			t.add(manifest.Differs, at, "%s is copied, and is read-only; to confirm that, add :ro", rel)
		}
		m.readOnly = true
		return true
	case isFile:
		t.add(manifest.Unsupported, at, "cannot copy %s: %v; add it to the image", rel, err)
	default:
		t.refuseDirectory(w, at, source, err == nil)
	}
	return false
}

// outputWords name the directories to which a database's tools write.
const outputWords = "archive backup backups data dump dumps export exports"

// areScripts reports whether the files that a database mounts at target are only for it to run.
func areScripts(target string, files map[string][]byte) bool {
	for name := range files {
		if !hasWord(".sql .sh .js .cql", path.Ext(name)) {
			return false
		}
	}
	return !slices.ContainsFunc(words(target), func(word string) bool { return hasWord(outputWords, word) })
}

// mountedBytes returns the size of the project's files that w mounts.
func (w *draft) mountedBytes() (n int) {
	for _, m := range w.mounts {
		for _, content := range m.files {
			n += len(content)
		}
	}
	return n
}

func (t *translator) refuseDirectory(w *draft, at, source string, small bool) {
	rel := t.relative(source)
	key := cmp.Or(dnsLabel(rel), "data")
	advice := fmt.Sprintf("If it is data, run `fairlead volume import %s-%s %s`, and mount the named volume %[2]s instead",
		t.application, key, workload.ShellQuote([]string{source}))
	if b := t.buildOf(w); b != nil && fsutil.IsWithin(source, b.Context) {
		advice = "If the image is built with these files, remove the mount. " + advice
	}
	if small {
		advice += ". If the service only reads it, add :ro"
	}
	t.add(manifest.Unsupported, at, "the directory %s is not empty, and is not on the hosts. %s", rel, advice)
}

// readFiles returns the contents of a file, under the path ".", or of the files below a directory.
func (t *translator) readFiles(root string) (map[string][]byte, error) {
	files, size := map[string][]byte{}, int64(0)
	root, err := filepath.EvalSymlinks(root)
	if err != nil {
		return nil, err
	}
	return files, filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || name != root && hasWord(".gitkeep .gitignore .keep .DS_Store", entry.Name()) {
			return err
		}
		info, err := os.Stat(name)
		if err != nil {
			return err
		} else if !t.inProject(name) {
			return fmt.Errorf("%s is a link that leaves the project", t.relative(name))
		} else if !info.Mode().IsRegular() {
			return errors.New("it is not a regular file")
		} else if size += info.Size(); size > maxFileBytes || len(files) == maxFiles {
			return errors.New("it is too large")
		}
		rel, _ := filepath.Rel(root, name) // name is below root
		files[filepath.ToSlash(rel)], err = os.ReadFile(name)
		return err
	})
}

// nameVolumes gives each data directory a volume. One that is inside another becomes a part of that one's volume.
func (t *translator) nameVolumes() {
	var dirs []string
	for _, w := range t.workloads {
		for _, m := range w.mounts {
			if m.dataDir != "" {
				dirs = append(dirs, m.dataDir)
			}
		}
	}
	slices.Sort(dirs)
	for _, w := range t.workloads {
		for i := range w.mounts {
			m := &w.mounts[i]
			if m.dataDir == "" {
				continue
			}
			outer := dirs[slices.IndexFunc(dirs, func(dir string) bool { return fsutil.IsWithin(m.dataDir, dir) })]
			m.volume = t.claim("volume", t.relative(outer), "the directory "+t.relative(outer), w.at(m.field))
			if inner, _ := filepath.Rel(outer, m.dataDir); inner != "." {
				m.subPath = filepath.ToSlash(inner)
			}
			t.add(manifest.Differs, w.at(m.field), "the data is kept in the volume %s, not in %s", m.volume, t.relative(m.dataDir))
		}
	}
}

// writers counts the instances that write to a volume: all of them, and those that keep running.
func (t *translator) writers(volume string) (all, lasting int) {
	for _, w := range t.workloads {
		if slices.ContainsFunc(w.mounts, func(m mount) bool { return m.volume == volume && !m.readOnly }) {
			n := max(w.GetScale(), 1) // stopping one writer must not change the others
			if all += n; w.kind != workload.JobWorkload {
				lasting += n
			}
		}
	}
	return all, lasting
}

// addMounts puts w's mounts in its manifest.
func (t *translator) addMounts(w *draft, pod, container, settings object) {
	var volumes, mounts []object
	var shared []string
	declared, files := map[string]bool{}, workload.SecretValues{}
	for i, m := range w.mounts {
		name := cmp.Or(m.volume, fmt.Sprint("mount-", i+1))
		volume, use := object{"name": name}, object{"name": name, "mountPath": m.target}
		switch {
		case m.volume != "":
			volume["persistentVolumeClaim"] = object{"claimName": name}.set("noCopy", m.noCopy).set("backupCommand", w.backupCommand(name))
			use.set("subPath", m.subPath).set("readOnly", m.readOnly)
			if all, lasting := t.writers(name); all > 1 && !m.readOnly {
				shared = append(shared, name)
				// Sharing with a job or a backup must not let two revisions of a database open the same files.
				if w.kind != workload.JobWorkload && w.GetScale() <= 1 && (lasting == 1 || w.server.port != 0) {
					settings["handover"] = workload.HandoverExclusive
				}
			}
		case m.secret != "":
			source := object{"secretName": m.secret, "items": []object{{"path": "file"}}}
			volume["secret"], use["subPath"] = source.set("defaultMode", int(m.access.Mode)).set("owner", m.access.Owner), "file"
		case m.files != nil:
			var items []object
			for _, file := range slices.Sorted(maps.Keys(m.files)) {
				key := fmt.Sprintf("%d-%s", len(files)+1, strings.Join(words(path.Base(path.Join(m.target, file))), "."))
				if files[key] = m.files[file]; file == "." {
					file, use["subPath"] = "file", "file"
				}
				items = append(items, object{"key": key, "path": file})
			}
			volume["secret"] = object{"secretName": w.name + ".files", "items": items}
			t.secrets[w.name+".files"] = files
		case m.tmpfs != "":
			volume["emptyDir"] = object{"medium": "Memory", "mountOptions": m.tmpfs}
		default:
			volume["emptyDir"] = object{}
		}
		if mounts = append(mounts, use); !declared[name] {
			declared[name], volumes = true, append(volumes, volume)
		}
	}
	if err := files.Validate(); len(files) > 0 && err != nil {
		t.add(manifest.Unsupported, w.at("volumes"), "cannot copy the mounted files: %v; add some of them to the image", err)
	}
	slices.Sort(shared)
	pod.set("volumes", volumes)
	container.set("volumeMounts", mounts)
	settings.set("sharedVolumes", slices.Compact(shared))
}
