package compose

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// buildsByImage returns how the project builds each image to which it gives a name.
func buildsByImage(project *types.Project) map[string]*types.BuildConfig {
	builds := map[string]*types.BuildConfig{}
	for _, name := range project.ServiceNames() {
		s := project.Services[name]
		if image := strings.TrimSuffix(s.Image, ":latest"); image != "" && builds[image] == nil {
			builds[image] = s.Build
		}
	}
	return builds
}

// buildOf returns how w's image is built, by w or by a service that gives its image the same name, or nil.
func (t *translator) buildOf(w *draft) *types.BuildConfig {
	return cmp.Or(w.Build, t.builds[strings.TrimSuffix(w.Image, ":latest")])
}

func (t *translator) addImage(w *draft, container, settings object) {
	b := t.buildOf(w)
	if b == nil {
		container["image"] = w.Image
		return
	}
	if !filepath.IsAbs(b.Context) {
		t.refuse(w.at("build.context"), "a remote context", "clone it, and use the directory")
	} else if name := b.Dockerfile; t.mayRead(w.at("build.context"), b.Context) {
		if !filepath.IsAbs(name) {
			name = filepath.Join(b.Context, name)
		}
		t.mayRead(w.at("build.dockerfile"), name)
		t.mayRead(w.at("build.dockerfile"), filepath.Join(b.Context, "Containerfile")) // the builder's second choice
	}
	build, args := object{"context": t.relative(b.Context)}, object{}
	if name := b.Dockerfile; filepath.IsAbs(name) {
		build["dockerfile"] = t.relative(name)
	} else if filepath.Clean(name) != "Dockerfile" && name != "" {
		build["dockerfile"] = t.relative(filepath.Join(b.Context, name))
	}
	for name, value := range b.Args.ToMapping() {
		args[name] = t.text(value, workload.IsCredential(name, value) || t.hasCredential(value))
	}
	settings["build"] = build.set("target", b.Target).set("args", args)
}

// credentialsAmong returns the values of the variables that look like credentials.
func credentialsAmong(variables types.Mapping) (values []string) {
	const minLength = 4 // a shorter value is more likely a coincidence
	for name, value := range variables {
		if len(value) >= minLength && workload.IsCredential(name, value) {
			values = append(values, value)
		}
	}
	return values
}

// hasCredential reports whether text contains an interpolated credential.
func (t *translator) hasCredential(text string) bool {
	return slices.ContainsFunc(t.credentials, func(value string) bool { return strings.Contains(text, value) })
}

// escape keeps Fairlead from expanding $(NAME) and $$ in text.
func escape(text string) string {
	if strings.Contains(text, "$(") || strings.Contains(text, "$$") {
		return strings.ReplaceAll(text, "$", "$$")
	}
	return text
}

// addCommandAndVariables puts w's command and environment in its manifest, and its credentials in a secret.
func (t *translator) addCommandAndVariables(w *draft, container object) {
	secret, env := workload.SecretValues{}, w.Environment.ToMapping()
	var plain []object
	for _, name := range slices.Sorted(maps.Keys(env)) {
		switch value, at := env[name], w.at("environment."+name); {
		case name == "PORT" && w.mayBeWorker:
			plain = append(plain, object{"name": name, "value": t.text(escape(value), false)})
		case name == "PORT" && (value == strconv.Itoa(w.port) || w.server.port != 0):
		case name == "PORT":
			t.add(manifest.NoEffect, at, "has no effect: PORT is the port on which a service must listen, and is not set for others")
		case strings.HasPrefix(name, "FAIRLEAD_"):
			t.add(manifest.NoEffect, at, "has no effect: the name is reserved")
		case workload.CheckEnvName(name) != nil:
			t.add(manifest.Invalid, at, "invalid name; use letters, digits, '_', '.' and '-'")
		case workload.IsCredential(name, value) || t.hasCredential(value):
			secret[name] = []byte(value)
		default:
			plain = append(plain, object{"name": name, "value": t.text(escape(value), false)})
		}
	}

	entrypoint, args := w.Entrypoint, w.Command
	if entrypoint != nil && strings.Join(entrypoint, "") == "" { // it removes the image's
		entrypoint, args = args, nil
	}
	var line []text
	for i, word := range slices.Concat(entrypoint, args) {
		if i > 0 && t.hasCredential(word) {
			name := fmt.Sprint(workload.ArgumentVariablePrefix, i)
			secret[name], word = []byte(word), "$("+name+")"
		} else if i > 0 || len(entrypoint) == 0 { // hosts do not expand the program's name
			word = escape(word)
		}
		line = append(line, t.text(word, i == 0 && workload.HasCredential(word)))
	}
	container.set("command", line[:len(entrypoint)]).set("args", line[len(entrypoint):]).set("env", plain)
	if len(secret) > 0 {
		t.secrets[w.name+".env"] = secret
		container["envFrom"] = []object{{"secretRef": object{"name": w.name + ".env"}}}
	}
	if t.preview != nil {
		t.shareVariables(w.name+".env", secret)
	}
}

// minReadyTimeout is generous, because Compose sets no limit, and many images migrate their data when they start.
const minReadyTimeout = 5 * time.Minute

// addHealthCheck makes w's health check a readiness probe, because Compose restarts nothing when it fails.
func (t *translator) addHealthCheck(w *draft, container, settings object) {
	settings["readyTimeout"] = manifest.FormatDuration(minReadyTimeout)
	h := w.HealthCheck
	if h == nil || h.Disable || len(h.Test) < 2 {
		return
	}
	probe, patience := readinessProbe(*h, nil)
	var command []text
	for _, word := range probe.Command {
		command = append(command, t.text(word, t.hasCredential(word)))
	}
	container["readinessProbe"] = object{
		"exec": object{"command": command}, "periodSeconds": probe.Period.Seconds(), "timeoutSeconds": probe.Timeout.Seconds(),
		"failureThreshold": probe.FailureThreshold,
	}.set("startIntervalSeconds", probe.StartInterval.Seconds())
	settings["readyTimeout"] = manifest.FormatDuration(patience)
}

// readinessProbe translates a health check that has a command, and returns how long a release may take to pass it.
// shell is optional.
func readinessProbe(h types.HealthCheckConfig, shell []string) (_ fleet.Probe, patience time.Duration) {
	or := func(d *types.Duration, fallback time.Duration) time.Duration {
		return cmp.Or(time.Duration(*cmp.Or(d, new(types.Duration))), fallback)
	}
	p := fleet.Probe{
		Type: fleet.ProbeExec, Command: h.Test[1:], Period: max(or(h.Interval, 30*time.Second), 100*time.Millisecond),
		Timeout: or(h.Timeout, 30*time.Second), FailureThreshold: int(min(cmp.Or(*cmp.Or(h.Retries, new(uint64)), 3), 10_000)),
	}
	if interval := or(h.StartInterval, 0); interval > 0 {
		p.StartInterval = max(interval, 100*time.Millisecond)
	}
	if len(shell) == 0 {
		shell = []string{"/bin/sh", "-c"}
	}
	if h.Test[0] == "CMD-SHELL" {
		p.Command = append(slices.Clip(shell), strings.Join(p.Command, " "))
	}
	patience = or(h.StartPeriod, 0) + time.Duration(p.FailureThreshold)*p.Period + p.Timeout
	return p, min(max(patience, minReadyTimeout), time.Hour)
}

// addLimits puts w's limits and security settings in its manifest.
func (t *translator) addLimits(w *draft, container, settings object) {
	in := cmp.Or(w.Deploy, &types.DeployConfig{}).Resources
	limits, reserved := cmp.Or(in.Limits, &types.Resource{}), cmp.Or(in.Reservations, &types.Resource{})
	container.set("resources", object{}.
		set("limits", object{}.set("cpu", cores(cmp.Or(float32(limits.NanoCPUs), w.CPUS))).set("memory", size(cmp.Or(limits.MemoryBytes, w.MemLimit)))).
		set("requests", object{}.set("cpu", cores(float32(reserved.NanoCPUs))).set("memory", size(cmp.Or(reserved.MemoryBytes, w.MemReservation)))))
	settings.set("maxProcesses", max(cmp.Or(limits.Pids, w.PidsLimit), 0)).set("shmSize", size(w.ShmSize)).set("user", w.User)
	settings.set("hostname", w.Hostname).set("stopSignal", w.StopSignal).set("init", w.Init)
	container.set("securityContext", object{}.set("readOnlyRootFilesystem", w.ReadOnly).
		set("capabilities", object{}.set("drop", t.droppedCapabilities(w))))
}

func cores(n float32) string {
	if n <= 0 {
		return ""
	}
	return strconv.FormatFloat(float64(n), 'f', -1, 32)
}

func size(n types.UnitBytes) string {
	switch {
	case n <= 0:
		return ""
	case n%(1<<20) == 0:
		return fmt.Sprintf("%dMi", n>>20)
	}
	return strconv.FormatInt(int64(n), 10)
}

// optionalCapabilities are those that files often add although their programs run without them.
const optionalCapabilities = "AUDIT_WRITE IPC_LOCK MKNOD NET_RAW SETFCAP SYS_NICE SYS_PTRACE SYS_RESOURCE"

func (t *translator) droppedCapabilities(w *draft) []string {
	normalize := func(in []string) (out []string) {
		for _, name := range in {
			out = append(out, strings.TrimPrefix(strings.ToUpper(name), "CAP_"))
		}
		return out
	}
	drop := normalize(w.CapDrop)
	for _, name := range normalize(w.CapAdd) {
		switch {
		case slices.Contains(workload.DefaultCapabilities, name):
			if slices.Contains(drop, "ALL") {
				drop = slices.Clone(workload.DefaultCapabilities)
			}
			drop = slices.DeleteFunc(drop, func(dropped string) bool { return dropped == name })
		case hasWord(optionalCapabilities, name):
			t.add(manifest.NoEffect, w.at("cap_add"), "%s is not granted", name)
		default:
			t.refuse(w.at("cap_add"), name, "")
		}
	}
	return drop
}
