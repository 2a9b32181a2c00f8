package compose

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

// fieldRules classifies the fields of one of Compose's types, by lists of names that are separated by spaces.
// A field in neither list is refused, so that one that Compose adds later is never silently ignored.
type fieldRules struct {
	accepted string // translated, or harmless
	ignored  string // accepted with a warning
}

var (
	serviceFields = fieldRules{
		accepted: "annotations attach build cap_add cap_drop command configs container_name cpus depends_on deploy develop " +
			"entrypoint env_file environment expose extends healthcheck hostname image init label_file labels links log_driver " +
			"log_opt logging mem_limit mem_reservation name network_mode networks pids_limit ports profiles pull_policy " +
			"read_only restart scale secrets security_opt shm_size stop_grace_period stop_signal tmpfs user volumes working_dir",
		ignored: "blkio_config cpu_shares cpuset domainname mem_swappiness memswap_limit oom_kill_disable oom_score_adj " +
			"platform pull_refresh_after stdin_open storage_opt tty ulimits",
	}
	deployFields = fieldRules{
		accepted: "endpoint_mode labels mode replicas resources restart_policy", ignored: "rollback_config update_config",
	}
	resourceFields = fieldRules{accepted: "cpus memory pids"}
	buildFields    = fieldRules{
		accepted: "args context dockerfile target",
		ignored:  "cache_from cache_to labels network no_cache no_cache_filter platforms provenance pull sbom shm_size tags ulimits",
	}
	attachmentFields = fieldRules{accepted: "aliases gw_priority priority"}
	volumeFields     = fieldRules{accepted: "driver external labels name"}
	fileFields       = fieldRules{accepted: "content environment external file labels name"}

	mountFields        = fieldRules{accepted: "bind consistency read_only source target tmpfs type volume"}
	bindFields         = fieldRules{accepted: "create_host_path propagation selinux"}
	volumeOptionFields = fieldRules{accepted: "labels nocopy subpath"}
	tmpfsFields        = fieldRules{accepted: "mode size"}
	healthCheckFields  = fieldRules{accepted: "disable interval retries start_interval start_period test timeout"}
	dependencyFields   = fieldRules{accepted: "condition required restart"}
	restartFields      = fieldRules{accepted: "condition max_attempts", ignored: "delay window"}
)

// advice replaces the general advice for some of the fields that are refused or ignored.
var advice = map[string]string{
	"dockerfile_inline": "put it in a file",
	"driver_opts":       externalVolumeAdvice,
	"external_links":    "call the other service by its name, or use x-fairlead.serviceAliases",
	"extra_hosts":       "with x-fairlead.hostAccess: [loopback], a container reaches its host as host.containers.internal",
	"ipv4_address":      "call the service by its name",
	"placement":         "use x-fairlead.nodeSelector",
	"platform":          "hosts run the image for their own platform",
	"update_config":     "use x-fairlead.rollout",
	"volumes_from":      "mount the same named volume in both services",
}

const externalVolumeAdvice = "mount the storage on a host, start that with --volume NAME=DIR, and use an external volume NAME"

// check reports the fields that are set in value, which is a struct or a pointer to one.
func (t *translator) check(parent string, value any, rules fieldRules) {
	v := reflect.Indirect(reflect.ValueOf(value))
	if !v.IsValid() {
		return
	}
	for _, f := range reflect.VisibleFields(v.Type()) {
		name := yamlName(f)
		switch {
		case name == "" || hasWord(rules.accepted, name) || isEmpty(v.FieldByIndex(f.Index)):
		case hasWord(rules.ignored, name):
			t.add(manifest.NoEffect, parent+"."+name, "%s", strings.TrimSuffix("has no effect: "+advice[name], ": "))
		default:
			t.refuse(parent+"."+name, "", advice[name])
		}
	}
}

func isEmpty(v reflect.Value) bool {
	v = reflect.Indirect(v)
	return !v.IsValid() || v.IsZero() || (v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.Len() == 0
}

// refuse reports an unsupported field, or one of its values. value and advice may be empty.
func (t *translator) refuse(path, value, advice string) {
	t.add(manifest.Unsupported, path, "%s; %s", strings.TrimSpace(value+" is not supported"),
		cmp.Or(advice, "remove it if the service can run without it"))
}

// checkFields reports the settings of w that are not translated.
func (t *translator) checkFields(w *draft) {
	t.check(w.at(""), w.ServiceConfig, serviceFields)
	t.check(w.at("build"), w.Build, buildFields)
	t.check(w.at("healthcheck"), w.HealthCheck, healthCheckFields)
	for name, dependency := range w.DependsOn {
		t.check(w.at("depends_on."+name), dependency, dependencyFields)
	}
	t.checkLogging(w)
	t.checkRestartNames(w)
	if d := w.Deploy; d != nil {
		t.check(w.at("deploy.restart_policy"), d.RestartPolicy, restartFields)
		if d.EndpointMode == "dnsrr" {
			t.refuse(w.at("deploy.endpoint_mode"), d.EndpointMode, "remove it: a name has one address, which balances the connections")
		}
		t.check(w.at("deploy"), d, deployFields)
		t.check(w.at("deploy.resources.limits"), d.Resources.Limits, resourceFields)
		t.check(w.at("deploy.resources.reservations"), d.Resources.Reservations, resourceFields)
		if strings.HasPrefix(d.Mode, "global") {
			t.refuse(w.at("deploy.mode"), d.Mode, "set deploy.replicas")
		}
	}
	if !slices.Contains([]string{"", "bridge", "default"}, w.NetworkMode) {
		t.refuse(w.at("network_mode"), w.NetworkMode, "each container has its own network, and calls services by name")
	}
	for _, option := range w.SecurityOpt {
		if !hasWord("no-new-privileges no-new-privileges:true no-new-privileges=true", option) { // which always applies
			t.refuse(w.at("security_opt"), option, "")
		}
	}
	if !slices.Contains([]string{"", types.PullPolicyMissing, types.PullPolicyIfNotPresent}, w.PullPolicy) && w.Build == nil {
		t.add(manifest.NoEffect, w.at("pull_policy"), "has no effect: a tag is resolved when the service changes, or with --force")
	}
	if w.hasProxyLabels() {
		t.add(manifest.NoEffect, w.at("labels"), "a reverse proxy's labels have no effect")
	}
	t.checkNetworks(w)
}

// checkLogging refuses a driver that would send the output elsewhere, or discard it.
func (t *translator) checkLogging(w *draft) {
	logging := cmp.Or(w.Logging, &types.LoggingConfig{Driver: w.LogDriver, Options: w.LogOpt})
	if logging.Driver != "" && !hasWord("json-file local", logging.Driver) {
		t.refuse(w.at("logging.driver"), logging.Driver, "remove it: hosts keep the output, for `fairlead logs`")
	} else if len(logging.Options) > 0 {
		t.add(manifest.NoEffect, w.at("logging.options"), "has no effect: hosts rotate the logs")
	}
}

func (w *draft) hasProxyLabels() bool {
	for key, value := range w.Labels {
		if key == "caddy" || strings.HasPrefix(key, "traefik.") && (key != "traefik.enable" || value != "false") {
			return true
		}
	}
	return false
}
