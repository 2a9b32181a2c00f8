package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// dependenciesKey is an annotation that maps each container to those that must start before it. It is not
// stored, because the order of a template's sidecars expresses it.
const dependenciesKey = cloudRun + "container-dependencies"

const restartAlways = "Always"

// spaceAfterColon turns {a:[b]}, which Cloud Run accepts, into a YAML mapping.
var spaceAfterColon = strings.NewReplacer(":", ": ")

// mainIndex returns the index of the container that has ports, or else 0.
func (pod revisionSpec) mainIndex() int {
	return max(slices.IndexFunc(pod.Containers, func(c container) bool { return len(c.Ports) > 0 }), 0)
}

// mountCount returns the number of containers that mount the named volume.
func (pod revisionSpec) mountCount(volume string) (n int) {
	for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
		if slices.ContainsFunc(c.VolumeMounts, func(m volumeMount) bool { return m.Name == volume }) {
			n++
		}
	}
	return n
}

// sidecars converts every container but the main one.
func (c converter) sidecars() {
	main, afterMain := c.pod.mainIndex(), false
	for i, in := range c.pod.InitContainers {
		c.addSidecar(elementPath(podPath+".initContainers", i), in, workload.Sidecar{
			Name: cmp.Or(in.Name, fmt.Sprint("init-", i)), Init: in.RestartPolicy != restartAlways,
		})
	}
	for _, i := range c.startOrder() {
		in, at := c.pod.Containers[i], elementPath(podPath+".containers", i)
		if in.RestartPolicy != "" {
			c.add(NoEffect, at+".restartPolicy", "has no effect outside initContainers")
		}
		if i == main {
			afterMain = true
			continue
		}
		if len(in.Ports) > 0 {
			c.add(Invalid, at+".ports", "only one container receives requests; remove the ports of the others")
		}
		c.addSidecar(at, in, workload.Sidecar{Name: cmp.Or(in.Name, fmt.Sprint("sidecar-", i)), AfterMain: afterMain})
	}
	if name := c.container.Name; name != "" && c.t.Sidecar(name).Name != "" {
		c.add(Invalid, c.path+".name", "two containers are named %s", name)
	}
}

func (c converter) addSidecar(at string, in container, s workload.Sidecar) {
	if in.Image == "" {
		c.add(Invalid, at+".image", "is required in a sidecar or init container")
		return
	}
	// The fields under "fairlead" that describe a program apply to the main container.
	own := c
	own.container, own.path, own.isSidecar, own.t = in, at, true, &workload.Template{Dir: in.WorkingDir}
	own.image()
	own.environment()
	own.mounts()
	own.resources()
	own.security()
	if in.ReadinessProbe != nil {
		c.add(NoEffect, at+".readinessProbe", "has no effect: only the main container's decides whether the instance gets traffic")
		own.container.ReadinessProbe = nil
	}
	own.probes()
	if s = s.With(*own.t); !c.failed() {
		c.check(at, s.Validate())
	}
	c.t.Sidecars = append(c.t.Sidecars, s)
}

// setSidecarPort records the port that one of a sidecar's probes names.
func (c converter) setSidecarPort(at, text string) {
	number, err := strconv.Atoi(text)
	if i := slices.IndexFunc(c.container.Ports, func(p port) bool { return text == "" || p.Name == text }); i >= 0 {
		number, err = c.container.Ports[i].ContainerPort, nil
	}
	switch previous := c.t.Container.Port; {
	case err != nil || number == 0:
		c.add(Invalid, at, "must be the number of the port that this container listens on")
	case previous != 0 && previous != number:
		c.add(Unsupported, at, "the probes of a container must use the same port")
	default:
		c.t.Container.Port = number
	}
}

// startOrder returns the indexes of the pod's containers in the order in which they start. The main container
// is as late as the dependencies allow, since a program usually needs its sidecars.
func (c converter) startOrder() (order []int) {
	at, dependencies := c.dependencies()
	main := c.pod.mainIndex()
	for len(order) < len(c.pod.Containers) {
		next := -1
		for i := range c.pod.Containers {
			waits := slices.ContainsFunc(dependencies[i], func(k int) bool { return !slices.Contains(order, k) })
			if !waits && !slices.Contains(order, i) && (next < 0 || next == main) {
				next = i
			}
		}
		if next < 0 {
			c.add(Invalid, at, "the dependencies form a cycle")
			break
		}
		order = append(order, next)
	}
	return order
}

// dependencies returns the path of the dependenciesKey annotation, and its content by index in Containers.
func (c converter) dependencies() (at string, byIndex map[int][]int) {
	at = elementPath("spec.template.metadata.annotations", dependenciesKey)
	if outer := elementPath("metadata.annotations", dependenciesKey); c.lines[outer] != 0 {
		c.add(NoEffect, outer, "has no effect here; move it to spec.template.metadata.annotations")
	}
	text := c.doc.Spec.Template.Metadata.Annotations[dependenciesKey]
	if text != "" && len(c.pod.Containers)+len(c.pod.InitContainers) == 1 {
		c.add(NoEffect, at, "has no effect with one container")
		return at, nil
	}
	var byName map[string][]string
	if err := yaml.Unmarshal([]byte(spaceAfterColon.Replace(text)), &byName); err != nil {
		c.add(Invalid, at, `must map containers to lists of containers, as in {"app": ["proxy"]}`)
	}
	index := func(name string) int {
		named := func(in container) bool { return in.Name == name }
		i := slices.IndexFunc(c.pod.Containers, named)
		if i < 0 && !slices.ContainsFunc(c.pod.InitContainers, named) {
			c.add(Invalid, at, "there is no container named %q", name)
		}
		return i
	}
	byIndex = map[int][]int{}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		i := index(name)
		for _, dependency := range byName[name] {
			if k := index(dependency); k >= 0 && i >= 0 { // initContainers come first in any case
				byIndex[i] = append(byIndex[i], k)
			} else if k >= 0 && !c.failed() {
				c.add(Invalid, at, "%s is one of the initContainers, so it cannot start after %s", name, dependency)
			}
		}
	}
	return at, byIndex
}

// exportSidecars adds t's sidecars to pod, which has only the main container. Those that precede it become
// initContainers, and exportAnnotations orders the others.
func (pod *revisionSpec) exportSidecars(t workload.Template) {
	for _, s := range t.Sidecars {
		own := s.Template(t.Kind)
		c := pod.exportContainer(own)
		c.Name, c.Ports = s.Name, nil
		for _, p := range []*probe{c.StartupProbe, c.LivenessProbe} {
			p.setPort(s.Container.Port)
		}
		var user, group int
		if n, _ := fmt.Sscanf(s.User, "%d:%d", &user, &group); n == 2 {
			c.SecurityContext.RunAsUser, c.SecurityContext.RunAsGroup = &user, &group
		} else if n == 1 {
			c.SecurityContext.RunAsUser = &user
		}
		if s.AfterMain {
			pod.Containers[0].Name = exportedMainName(t)
			pod.Containers = append(pod.Containers, c)
		} else {
			c.RestartPolicy = emptyIf(restartAlways, s.Init)
			pod.InitContainers = append(pod.InitContainers, c)
		}
	}
}

func (p *probe) setPort(number int) {
	switch text := strconv.Itoa(number); {
	case p == nil:
	case p.HTTP != nil:
		p.HTTP.Port = text
	case p.GRPC != nil:
		p.GRPC.Port = text
	case p.TCP != nil:
		p.TCP.Port = text
	}
}

// exportedMainName returns a name for the main container, which has none in a template.
func exportedMainName(t workload.Template) string {
	name := "main"
	for i := 1; t.Sidecar(name).Name != ""; i++ {
		name = fmt.Sprint("main-", i)
	}
	return name
}

// exportAnnotations returns the annotations of t's revision template.
func exportAnnotations(t workload.Template) map[string]string {
	dependencies := map[string][]string{}
	for _, s := range t.Sidecars {
		if s.AfterMain { // they keep their order among themselves
			dependencies[s.Name] = []string{exportedMainName(t)}
		}
	}
	if len(dependencies) == 0 {
		return t.Metadata.Annotations
	}
	text, _ := json.Marshal(dependencies) // it holds only strings
	annotations := map[string]string{}
	maps.Copy(annotations, t.Metadata.Annotations)
	annotations[dependenciesKey] = string(text)
	return annotations
}

// sidecarFields returns the start order, and the settings of each sidecar under its name.
func sidecarFields(t workload.Template) (fields [][2]string) {
	var order []string
	for name, c := range t.Containers() {
		order = append(order, cmp.Or(name, "(main)")+emptyIf(" (init)", !t.Sidecar(name).Init))
		if name == "" {
			continue
		}
		for _, f := range slices.Concat(programFields(c), secretFields(c.Secrets), volumeFields(c.Volumes), [][2]string{
			{"startup probe", probeText(c.Probes.Startup)}, {"liveness probe", probeText(c.Probes.Liveness)},
		}) {
			fields = append(fields, [2]string{containerField(name, f[0]), f[1]})
		}
	}
	return append([][2]string{{"start order", emptyIf(strings.Join(order, ", "), len(t.Sidecars) == 0)}}, fields...)
}

// containerField returns the name under which [Fields] and [Diff] show a field of the named container.
func containerField(container, field string) string {
	return emptyIf(container+": ", container == "") + field
}

func sharedDirsText(names map[string]string) string {
	var mounts []string
	for _, dir := range slices.Sorted(maps.Keys(names)) {
		mounts = append(mounts, names[dir]+":"+dir)
	}
	return workload.ShellQuote(mounts)
}
