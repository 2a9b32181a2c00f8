package compose

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// imageUse says what a workload takes from its image. It is stored in the template, so that a new image can be
// deployed without the Compose file, and the file can be compared and applied without reading an unchanged image.
type imageUse struct {
	// These come from the file.
	Ignored  []string                 `json:"ignored,omitempty"`  // VOLUME paths
	DataDir  string                   `json:"dataDir,omitempty"`  // stands in for a VOLUME if the image has none
	Shared   bool                     `json:"shared,omitempty"`   // the volumes allow several writers
	UsesPort bool                     `json:"usesPort,omitempty"` // EXPOSE applies
	Check    *types.HealthCheckConfig `json:"check,omitempty"`    // if set, HEALTHCHECK applies, with these overrides
	// DefaultPort, if set, stands in for EXPOSE if the image has none.
	DefaultPort int `json:"defaultPort,omitempty"`
	// AnyPort lets a web server listen anywhere if the image has no EXPOSE. It is then a TCP service without a main port.
	AnyPort bool `json:"anyPort,omitempty"`

	// These come from the image.
	Image   *image.Settings `json:"image,omitempty"` // nil until it has been read
	Mounted []string        `json:"mounted,omitempty"`
}

// imageUseOf returns what the file leaves to w's image.
func (t *translator) imageUseOf(w *draft) imageUse {
	serves := w.serves()
	u := imageUse{DataDir: w.server.undeclaredDataDir(w.Image), UsesPort: serves && w.port == 0, DefaultPort: w.defaultPort}
	u.AnyPort = w.mayListenAnywhere
	for _, dir := range w.ext.IgnoreImageVolumes {
		u.Ignored = append(u.Ignored, path.Join("/", dir))
	}
	// The project's own programs keep their records in its database, so their volumes hold plain files. Any other
	// program may keep a database in them, which two revisions must not open at once.
	servesTCP := serves && w.protocol == view.TCP
	u.Shared = !servesTCP && t.buildOf(w) != nil && slices.ContainsFunc(t.workloads, func(o *draft) bool {
		_, depends := w.DependsOn[o.Name]
		return o.server.database && (depends || slices.ContainsFunc(w.calls, func(c call) bool { return c.to == o }))
	})
	// A worker often shares an image whose check is meant for the web server. Compose would let it run unhealthy.
	h := cmp.Or(w.HealthCheck, &types.HealthCheckConfig{})
	inheritsCheck := !h.Disable && len(h.Test) == 0
	isAwaited := w.kind != workload.JobWorkload && t.hasDependent(w, types.ServiceConditionHealthy)
	if inheritsCheck && (serves || isAwaited) {
		u.Check = &types.HealthCheckConfig{Interval: h.Interval, Timeout: h.Timeout, Retries: h.Retries, StartPeriod: h.StartPeriod, StartInterval: h.StartInterval}
	}
	return u
}

// storedUse returns the zero value and false unless t comes from a Compose file.
func storedUse(t workload.Template) (u imageUse, ok bool) {
	if json.Unmarshal([]byte(t.Metadata.Annotations[manifest.ComposeImageAnnotation]), &u) != nil {
		return imageUse{}, false
	}
	return u, true
}

// Made reports whether t comes from a Compose file.
func Made(t workload.Template) bool {
	_, ok := storedUse(t)
	return ok
}

// StoredSettings returns the settings that [UseImage] gave t, or nil.
func StoredSettings(t workload.Template) *image.Settings {
	u, _ := storedUse(t)
	return u.Image
}

func volumeFor(workload, dir string) string { return workload + "-" + dnsLabel(dir) } // as for an anonymous volume

// addTo returns the template of the named workload with what u takes from the image, and with u itself.
func (u imageUse) addTo(name string, t workload.Template) workload.Template {
	for _, dir := range u.Mounted {
		t.Volumes = append(slices.Clip(t.Volumes), workload.VolumeMount{Name: volumeFor(name, dir), Path: dir, Shared: u.Shared})
	}
	t.Container.Port = cmp.Or(t.Container.Port, u.port(t))
	if u.listensAnywhere(t) && t.Protocol == "" {
		t.Protocol = view.TCP
	}
	if probe, patience := u.probe(t); probe.Type != "" && t.Probes.Readiness.Type == "" {
		if t.Probes.Readiness = probe; t.ReadyTimeout == minReadyTimeout {
			t.ReadyTimeout = patience
		}
	}
	text, _ := json.Marshal(u) // every field can be encoded
	annotations := map[string]string{}
	maps.Copy(annotations, t.Metadata.Annotations)
	annotations[manifest.ComposeImageAnnotation], t.Metadata.Annotations = string(text), annotations
	return t
}

// removeFrom undoes addTo, except for what has been changed since.
func (u imageUse) removeFrom(name string, t workload.Template) workload.Template {
	t.Volumes = slices.DeleteFunc(slices.Clone(t.Volumes), func(v workload.VolumeMount) bool {
		return slices.Contains(u.Mounted, v.Path) && v == workload.VolumeMount{Name: volumeFor(name, v.Path), Path: v.Path, Shared: u.Shared}
	})
	if probe, patience := u.probe(t); probe.Type != "" && slices.Equal(probe.Command, t.Probes.Readiness.Command) {
		if t.Probes.Readiness = (fleet.Probe{}); t.ReadyTimeout == patience {
			t.ReadyTimeout = minReadyTimeout
		}
	}
	if u.listensAnywhere(t) && t.Protocol == view.TCP {
		t.Protocol = ""
	}
	if t.Container.Port == u.port(t) {
		t.Container.Port = 0
	}
	return t
}

func (u imageUse) listensAnywhere(t workload.Template) bool {
	return u.AnyPort && u.Image != nil && len(u.Image.ExposedPorts) == 0 && t.AllPorts && t.Container.Port == 0
}

// port returns the exposed port to use, or zero. Of several, it is the lowest that suits the protocol. One for TLS comes
// last, because a program opens that only once it has a certificate.
func (u imageUse) port(t workload.Template) int {
	if u.Image == nil || !u.UsesPort {
		return 0
	}
	var ports []int
	for entry := range u.Image.ExposedPorts {
		number := strings.TrimSuffix(entry, "/tcp")
		if port, err := strconv.ParseUint(number, 10, 16); err == nil && (t.Protocol == view.TCP || !hasWord(otherPorts, number)) {
			ports = append(ports, int(port))
		}
	}
	slices.Sort(ports)
	isForTLS := func(port int) bool { return port%1000 == 443 }
	plain := slices.DeleteFunc(slices.Clone(ports), isForTLS)
	return cmp.Or(slices.Concat(plain, ports, []int{u.DefaultPort})...)
}

// probe returns the readiness probe for the image's HEALTHCHECK and its ready timeout, or zero values.
func (u imageUse) probe(t workload.Template) (fleet.Probe, time.Duration) {
	if u.Image == nil || u.Check == nil || u.Image.Healthcheck == nil || len(u.Image.Healthcheck.Test) < 2 {
		return fleet.Probe{}, 0
	}
	in, h := u.Image.Healthcheck, *u.Check
	m := localPort().FindStringSubmatch(strings.Join(in.Test, " "))
	checksOtherPort := m != nil && t.HasMainPort() && m[1] != strconv.Itoa(t.Container.Port)
	if checksOtherPort && len(t.Command)+len(t.Container.Args) > 0 {
		return fleet.Probe{}, 0 // it checks another of the image's programs
	}
	h.Test, h.Retries = in.Test, cmp.Or(h.Retries, new(uint64(max(in.Retries, 0))))
	h.Interval, h.Timeout = cmp.Or(h.Interval, new(types.Duration(in.Interval))), cmp.Or(h.Timeout, new(types.Duration(in.Timeout)))
	h.StartPeriod = cmp.Or(h.StartPeriod, new(types.Duration(in.StartPeriod)))
	return readinessProbe(h, u.Image.Shell)
}

// scratchDirs matches the directories that by convention hold nothing to keep.
var scratchDirs = naming.LazyRegexp(`^(/var)?/(run|log)(/|$)|^(/var)?/(tmp|cache)/|/(tmp|\.?cache)$`)

// isIgnored reports whether dir is at or below one of the paths whose files may be lost.
func isIgnored(dir string, ignored []string) bool {
	return slices.ContainsFunc(ignored, func(above string) bool { return fsutil.IsWithin(dir, path.Join("/", above)) })
}

// unmountedVolumes returns the VOLUME paths of an image whose files an instance of t would lose, unless t accepts that.
func unmountedVolumes(t workload.Template, s image.Settings) (dirs []string) {
	for dir := range s.Volumes {
		dir = path.Join("/", dir)
		within := func(mount string) bool { return fsutil.IsWithin(dir, mount) }
		switch {
		case dir == "/" || workload.IsReservedPath(dir) || scratchDirs().MatchString(dir) && !t.Container.ReadOnlyRoot:
		case isIgnored(dir, t.Container.IgnoredVolumes):
		case slices.ContainsFunc(t.Container.EmptyDirs, func(empty string) bool { return path.Clean(empty) == dir }):
		case slices.ContainsFunc(t.Container.ReadOnlyDirs, within):
		case slices.ContainsFunc(t.Secrets, func(s workload.SecretRef) bool { return s.Path != "" && within(s.Path) }):
		case !slices.ContainsFunc(t.Volumes, func(v workload.VolumeMount) bool { return within(v.Path) }):
			dirs = append(dirs, dir)
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// wanted returns the directories that need a volume, in a template that has nothing from the image.
func (u imageUse) wanted(t workload.Template) []string {
	s := *cmp.Or(u.Image, &image.Settings{})
	below := func(v workload.VolumeMount) bool { return fsutil.IsWithin(v.Path, u.DataDir) }
	if len(s.Volumes) == 0 && u.DataDir != "" && !slices.ContainsFunc(t.Volumes, below) {
		s.Volumes = map[string]struct{}{u.DataDir: {}}
	}
	return slices.DeleteFunc(unmountedVolumes(t, s), func(dir string) bool { return isIgnored(dir, u.Ignored) })
}

// keepImage returns t with what the deployed template took from its image, as far as the file still allows that.
func (u imageUse) keepImage(name string, t, deployed workload.Template) workload.Template {
	own, _ := storedUse(t)
	old, _ := storedUse(deployed)
	t, u.Image = own.removeFrom(name, t), old.Image
	u.Mounted = slices.DeleteFunc(u.wanted(t), func(dir string) bool { return !slices.Contains(old.Mounted, dir) })
	return u.addTo(name, t)
}

// ImageChange is a deploy of a workload that comes from a Compose file.
type ImageChange struct {
	Name               string
	Deployed, Template workload.Template // Deployed is zero for a new workload
	Settings           image.Settings    // of Template's image
	// Fits returns an error if the workload's other settings, such as its instance count, rule out a template.
	Fits func(workload.Template) error
	// OtherVolumes lists those that the application's other workloads mount.
	OtherVolumes []string
}

// UseImage returns the template with the volumes, health check and port that Compose would take from the image,
// in place of those from an earlier image. It also returns what to tell the user.
func UseImage(c ImageChange) (_ workload.Template, notes []string, _ error) {
	note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	u, _ := storedUse(c.Template)
	bare, mounted := u.removeFrom(c.Name, c.Template), u.Mounted
	u.Image, u.Mounted = &c.Settings, nil
	for _, dir := range u.wanted(bare) {
		volume, with := volumeFor(c.Name, dir), u
		with.Mounted = append(slices.Clip(u.Mounted), dir)
		// An existing volume stays, so that the control plane refuses the settings that conflict with it.
		if err := c.Fits(with.addTo(c.Name, bare)); err != nil && !slices.Contains(mounted, dir) {
			return bare, nil, naming.Invalidf("mount a named volume there to share it, or list it in x-fairlead.ignoreImageVolumes if its files may be lost",
				"the image's VOLUME %s cannot be kept, because it would have several writers with these settings; nothing was changed", dir)
		}
		if slices.Contains(c.OtherVolumes, volume) || slices.Contains(u.addTo(c.Name, bare).VolumeNames(), volume) {
			return bare, nil, naming.Invalidf("mount a named volume at "+dir, "the image's VOLUME %s would become the volume %s, "+
				"which is mounted elsewhere; nothing was changed", dir, volume)
		}
		u = with
		const advice = "If it holds only code or caches, list it in x-fairlead.ignoreImageVolumes."
		switch {
		case !slices.Contains(c.Deployed.VolumeNames(), volume):
			note("the files in %s are kept in the volume %s, which later images do not update. %s", dir, volume, advice)
		case c.Deployed.Container.PinnedImage() != c.Template.Container.PinnedImage():
			note("the volume %s hides whatever the new image has in %s. %s If it holds data, list it under volumes.", volume, dir, advice)
		}
	}
	t := u.addTo(c.Name, bare)
	old, _ := storedUse(c.Deployed)
	for _, dir := range old.Mounted {
		volume := volumeFor(c.Name, dir)
		if !slices.Contains(c.Deployed.VolumeNames(), volume) || slices.Contains(t.VolumeNames(), volume) {
			continue
		}
		if !isIgnored(dir, u.Ignored) && len(unmountedVolumes(bare, image.Settings{Volumes: map[string]struct{}{dir: {}}})) > 0 {
			return bare, nil, naming.Invalidf("to keep it mounted, list "+dir+" under volumes; to start without it, in x-fairlead.ignoreImageVolumes",
				"the new image has no VOLUME %s, so it would start without the data in the volume %s; nothing was changed", dir, volume)
		}
		note("the volume %s is no longer mounted at %s. Its data is kept; to mount it again, list %[2]s under volumes.", volume, dir)
	}
	if command := t.Probes.Readiness.Command; bare.Probes.Readiness.Type == "" &&
		command != nil && !slices.Equal(command, c.Deployed.Probes.Readiness.Command) {
		note("the image's HEALTHCHECK is the readiness probe; to turn it off, set healthcheck.disable")
	}
	if port := t.Container.Port; bare.Container.Port == 0 && port != u.DefaultPort && port != c.Deployed.Container.Port {
		note("its port is %d, which the image exposes; x-fairlead.port selects another", port)
	}
	return t, notes, nil
}
