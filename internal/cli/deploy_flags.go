package cli

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/cli/project"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// The flags of `fairlead deploy` come in groups. Each group's apply method edits the inherited
// template, in which a flag that was omitted, and is therefore nil, changes nothing.

func setIfGiven[T any](setting, flag *T) {
	if flag != nil {
		*setting = *flag
	}
}

func parseIfGiven[T any](setting *T, name string, flag *string, parse func(string) (T, error)) (err error) {
	if flag == nil {
		return nil
	}
	if *setting, err = parse(*flag); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

type programFlags struct {
	buildFlags
	Source *string `placeholder:"DIR" help:"Upload a directory, except credentials and what its .fairleadignore lists, and run the command in it. An empty value removes it."`
	Image  *string `placeholder:"IMAGE" help:"Run a container image. Its tag is resolved each time that this flag is given. A path such as ./app.tar, oci-archive:PATH or docker-archive:PATH uploads an archive or OCI layout. An empty value removes it."`

	Entrypoint *string `placeholder:"PROGRAM" help:"Replace the image's entrypoint and default arguments. An empty value restores them."`
	PullSecret *string `placeholder:"SECRET" help:"Secret with registry credentials, in the format of Docker's config.json."`

	Dir    *string  `placeholder:"DIR" help:"Working directory in the source, container or host. Default: the source directory, the image's, or an empty one."`
	User   *string  `placeholder:"USER" help:"User that the instances run as."`
	Volume []string `sep:"none" placeholder:"NAME:PATH[:ro|:shared]" help:"Mount a volume, which is created unless hosts declare it; PATH- removes the mount. Without an image, PATH is relative to the working directory. Unless it is read-only or shared, it allows one writer: one instance, with an exclusive handover. May be repeated."`

	BackupCommand []string `sep:"none" placeholder:"VOLUME=COMMAND" help:"Back up a volume with this shell command, which writes a tar archive of its contents, instead of copying it. VOLUME= removes it. May be repeated."`

	IgnoreImageVolume []string `sep:"none" placeholder:"PATH" help:"Accept that the files in the image's VOLUME at or below PATH are lost when an instance exits. May be repeated. Replaces the earlier list; an empty value clears it."`

	port  *int          // a flag that only services have
	needs project.Needs // of the project that is built
}

// apply sets what t runs. words are the arguments after --, and source is the digest of --source.
func (f programFlags) apply(t *workload.Template, words []string, source string) error {
	if err := f.selectProgram(t, source); err != nil {
		return err
	}
	setIfGiven(&t.Dir, f.Dir)
	setIfGiven(&t.User, f.User)
	if !t.IsContainer() {
		if f.Entrypoint != nil || f.port != nil || f.PullSecret != nil {
			return naming.Invalidf("other programs listen on $PORT, and use the host's files directly",
				"--entrypoint, --port and --pull-secret need --image")
		}
		if f.IgnoreImageVolume != nil {
			return naming.Invalidf("", "--ignore-image-volume needs --image")
		}
		if len(words) > 0 {
			t.Command, t.Artifact = slices.Clone(words), ""
		}
		return cmp.Or(editVolumes(t, f.Volume), editBackupCommands(t, f.BackupCommand))
	}
	setIfGiven(&t.Container.Port, f.port)
	if f.IgnoreImageVolume != nil {
		t.Container.IgnoredVolumes = nonEmpty(f.IgnoreImageVolume)
	}
	_ = t.EditContainers(func(_ string, c *workload.Template) error { // as in a manifest, they share the secret
		setIfGiven(&c.Container.PullSecret, f.PullSecret)
		return nil
	})
	if f.Entrypoint != nil {
		t.Command, t.Container.Args = nonEmpty([]string{*f.Entrypoint}), nil
	}
	if len(words) > 0 {
		t.Container.Args = words
	}
	return cmp.Or(editVolumes(t, f.Volume), editBackupCommands(t, f.BackupCommand))
}

// editBackupCommands applies the --backup-command flags to the mounts that editVolumes has left.
func editBackupCommands(t *workload.Template, flags []string) error {
	for _, flag := range flags {
		name, script, ok := strings.Cut(flag, "=")
		i := slices.IndexFunc(t.Volumes, func(v workload.VolumeMount) bool { return v.Name == name })
		if !ok || i < 0 {
			return naming.Invalidf("use VOLUME=COMMAND, with the full name of a volume that the main container mounts",
				"invalid --backup-command: the workload does not mount %q", name)
		}
		t.Volumes[i].BackupCommand = script
	}
	return nil
}

// volumeFlagSyntax allows colons in the name, which is SERVER:PATH for an NFS export.
var volumeFlagSyntax = regexp.MustCompile(`^(?:(\w[^:]*(?::[^:]+)??):([^:]+)(:ro|:rw|:shared)?|(/.*|[^:]+)-)$`)

// editVolumes applies the --volume flags. A replaced mount keeps its position.
func editVolumes(t *workload.Template, flags []string) error {
	t.Volumes = slices.Clone(t.Volumes)
	for _, flag := range flags {
		m := volumeFlagSyntax.FindStringSubmatch(flag)
		if m == nil || slices.Contains([]string{"ro", "rw", "shared"}, m[2]) {
			return naming.Invalidf("use NAME:PATH[:ro|:shared], or PATH- to remove it; to mount a host's directory, "+
				"start the host with --volume NAME=DIR", "invalid --volume value %q", flag)
		}
		mount := workload.VolumeMount{Name: m[1], Path: cmp.Or(m[2], m[4]), ReadOnly: m[3] == ":ro", Shared: m[3] == ":shared"}
		samePath := func(v workload.VolumeMount) bool { return path.Clean(v.Path) == path.Clean(mount.Path) }
		switch i := slices.IndexFunc(t.Volumes, samePath); {
		case mount.Name == "":
			t.Volumes = slices.DeleteFunc(t.Volumes, samePath)
		case i >= 0:
			if t.Volumes[i].Name == mount.Name {
				mount.BackupCommand = t.Volumes[i].BackupCommand
			}
			t.Volumes[i] = mount
		default:
			t.Volumes = append(t.Volumes, mount)
		}
	}
	return nil
}

// selectProgram applies --image and --source, and clears the settings that only made sense for the
// previous kind of program.
func (f programFlags) selectProgram(t *workload.Template, source string) error {
	image := t.Container.Image
	if source != "" {
		image = ""
	}
	setIfGiven(&image, f.Image)
	if image != "" && source != "" {
		return naming.Invalidf("choose one", "cannot use both --image and --source")
	}
	if (image != "") != t.IsContainer() {
		if len(t.Volumes) > 0 && len(f.Volume) == 0 {
			v := t.Volumes[0]
			return naming.Invalidf("mount it again with --volume "+v.Name+":PATH, or remove it with --volume "+v.Path+"-",
				"a change between a process and an image would leave the volume %s unmounted", v.Name)
		}
		t.Command, t.Artifact, t.Source, t.Container, t.Volumes = nil, "", "", workload.Container{}, nil
		t.Dir, t.User, t.SourceParts = "", "", nil
	}
	if f.Image != nil {
		t.Container.Image, t.Container.Digest = image, ""
	}
	if f.Source == nil {
		return nil
	}
	if (source != "") != (t.Source != "") {
		if t.Artifact != "" || source == "" {
			t.Command = nil // it named a file that the new revision lacks
		}
		t.Artifact, t.Dir, t.SourceParts = "", "", nil
	}
	t.Source = source
	return nil
}

func nonEmpty(list []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return s == "" })
}

type environmentFlags struct {
	Env     []string `sep:"none" placeholder:"K=V" help:"Set an environment variable; K- removes it. May be repeated."`
	EnvFile []string `sep:"none" placeholder:"FILE" help:"Set a .env file's variables, read as Compose does, except PORT. --env takes precedence. Repeatable."`
	Secret  []string `sep:"none" placeholder:"ENV|PATH=SECRET" help:"Deliver the secret NAME[/KEY][:VERSION] as a variable, or as a file if the target contains a slash; ENV- or PATH- removes it. May be repeated."`

	SecretEnv []string `sep:"none" placeholder:"NAME[:VERSION]" help:"Make each key a variable; NAME- removes them. --env and --secret win. Repeatable."`
}

func (f environmentFlags) apply(t *workload.Template) error {
	env := map[string]string{}
	maps.Copy(env, t.Env)
	var fromFiles map[string]string
	for _, file := range f.EnvFile {
		text, err := userfile.Read(file, userfile.MaxSettingsBytes)
		if err != nil {
			return fmt.Errorf("cannot read --env-file: %w", err)
		}
		if fromFiles, err = compose.ReadVariables(file, text, os.Environ(), fromFiles); err != nil {
			return err
		}
	}
	delete(fromFiles, "PORT") // usual in such files, but chosen by the host
	for _, s := range t.Secrets {
		_, inFile := fromFiles[s.Env]
		isDecided := mentions(f.Secret, s.Env) || mentions(f.Env, s.Env)
		if inFile && !s.AllKeys && !isDecided {
			return naming.Invalidf("remove it from the file, or add --secret "+s.Env+"- to use the file's value",
				"--env-file sets %s, which comes from secret %s", s.Env, s.Name)
		}
	}
	maps.Copy(env, fromFiles)
	if err := editMap(env, "--env", f.Env); err != nil {
		return err
	}
	t.Env = env
	t.Secrets = slices.DeleteFunc(t.Secrets, func(s workload.SecretRef) bool {
		_, replaced := env[s.Env]
		return replaced && !s.AllKeys
	})
	for _, flag := range f.SecretEnv {
		if err := editSecretEnv(t, flag); err != nil {
			return err
		}
	}
	for _, flag := range f.Secret {
		if err := editSecrets(t, flag); err != nil {
			return err
		}
	}
	return nil
}

// editMap applies edits of the forms K=V and K- to m.
func editMap(m map[string]string, flag string, edits []string) error {
	for _, edit := range edits {
		key, value, assigned := strings.Cut(edit, "=")
		switch {
		case key == "":
			return naming.Invalidf("use NAME="+value, "invalid %s value %q: the name is empty", flag, edit)
		case assigned:
			m[key] = value
		case strings.HasSuffix(key, "-"):
			delete(m, strings.TrimSuffix(key, "-"))
		default:
			return naming.Invalidf("use "+key+"=VALUE to set it, or "+key+"- to remove it", "invalid %s value %q", flag, edit)
		}
	}
	return nil
}

var secretFlagSyntax = regexp.MustCompile(`^([^=]+)(?:-|=([^/:]+)(?:/([^/:]+))?(?::(?:latest|([1-9][0-9]{0,8})))?)$`)

// editSecrets applies one --secret flag. A replaced reference keeps its position, so that repeating
// a flag creates no revision.
func editSecrets(t *workload.Template, flag string) error {
	m := secretFlagSyntax.FindStringSubmatch(flag)
	if m == nil {
		target, _, _ := strings.Cut(flag, "=") // the rest may be a secret value, given by mistake
		return naming.Invalidf("use ENV=NAME[/KEY][:VERSION] or PATH=NAME[/KEY][:VERSION], or ENV- to remove it",
			"invalid --secret value for %q", target)
	}
	target, ref := m[1], workload.SecretRef{Name: m[2], Key: m[3]}
	sameTarget := func(s workload.SecretRef) bool { return cmp.Or(s.Path, s.Env) == target }
	if ref.Name == "" {
		t.Secrets = slices.DeleteFunc(t.Secrets, sameTarget)
		return nil
	}
	ref.Version, _ = strconv.Atoi(m[4]) // zero for the latest
	if strings.Contains(target, "/") {
		ref.Path = target
	} else {
		ref.Env = target
		delete(t.Env, target)
	}
	if i := slices.IndexFunc(t.Secrets, sameTarget); i >= 0 {
		t.Secrets[i] = ref
	} else {
		t.Secrets = append(t.Secrets, ref)
	}
	return nil
}

var secretEnvFlagSyntax = regexp.MustCompile(`^([^=/:]+?)(?:(-)|:(?:latest|([1-9][0-9]{0,8})))?$`)

// editSecretEnv applies one --secret-env flag. As in editSecrets, a replaced reference keeps its position.
func editSecretEnv(t *workload.Template, flag string) error {
	m := secretEnvFlagSyntax.FindStringSubmatch(flag)
	if m == nil { // it is not quoted, because it may be a secret value
		return naming.Invalidf("use NAME[:VERSION], or NAME- to remove it; for one key, use --secret", "invalid --secret-env value")
	}
	version, _ := strconv.Atoi(m[3]) // zero for the latest
	same := func(s workload.SecretRef) bool { return s.AllKeys && s.Path == "" && s.Name == m[1] }
	switch i := slices.IndexFunc(t.Secrets, same); {
	case m[2] != "":
		t.Secrets = slices.DeleteFunc(t.Secrets, same)
	case i >= 0:
		t.Secrets[i].Version, t.Secrets[i].ResolvedVersion = version, 0
	default:
		t.Secrets = append(t.Secrets, workload.SecretRef{Name: m[1], AllKeys: true, Version: version})
	}
	return nil
}

type limitFlags struct {
	Memory       *string `placeholder:"SIZE" help:"Memory limit per instance, such as 512Mi; 0 removes it."`
	CPU          *string `placeholder:"CORES" help:"CPU limit per instance, such as 1 or 500m; 0 removes it."`
	MaxProcesses *int64  `placeholder:"N" help:"Limit on processes and threads per instance; 0 removes it."`

	Runtime string `placeholder:"NAME" help:"Where instances run: hosts, or a Kubernetes runtime's name. Default: unchanged, or the region's default."`

	CPURequest   *string  `name:"cpu-request" placeholder:"CORES" help:"CPU that each instance reserves on its host; 0 removes it."`
	HostSelector []string `sep:"none" placeholder:"K=V" help:"Run only on hosts or Kubernetes nodes with this label; K- removes it. May be repeated."`
	HostAccess   *string  `placeholder:"KIND,..." help:"Let instances reach the servers on their host's loopback addresses (loopback), or the cloud's metadata service (metadata). Empty removes both."`
	ShmSize      *string  `placeholder:"SIZE" help:"Size of a container's /dev/shm, whose contents count toward --memory. Default (0): 64Mi."`
}

func (f limitFlags) apply(t *workload.Template) error {
	r := &t.Resources
	setIfGiven(&r.MaxProcesses, f.MaxProcesses)
	t.Runtime = cmp.Or(f.Runtime, t.Runtime)
	if f.HostAccess != nil {
		t.HostAccess = workload.NormalizeHostAccess(strings.Fields(strings.ReplaceAll(*f.HostAccess, ",", " ")))
	}
	selector := map[string]string{}
	maps.Copy(selector, t.HostSelector)
	t.HostSelector = selector
	err := cmp.Or(
		parseIfGiven(&r.MemoryBytes, "--memory", f.Memory, userfile.Size),
		parseIfGiven(&r.MilliCPU, "--cpu", f.CPU, userfile.MilliCores),
		parseIfGiven(&r.MilliCPURequest, "--cpu-request", f.CPURequest, userfile.MilliCores),
		editMap(selector, "--host-selector", f.HostSelector),
		parseIfGiven(&t.Container.ShmBytes, "--shm-size", f.ShmSize, userfile.Size),
	)
	if r.MilliCPU > 0 && f.CPURequest == nil {
		r.MilliCPURequest = min(r.MilliCPURequest, r.MilliCPU)
	}
	if r.MemoryBytes > 0 {
		r.MemoryRequestBytes = min(r.MemoryRequestBytes, r.MemoryBytes)
	}
	return err
}

type requestFlags struct {
	Protocol *view.Protocol `placeholder:"PROTOCOL" help:"Protocol that the instances serve: http, http2, grpc or tcp. Default: http."`

	MTLS        *bool `negatable:"" help:"Encrypt and authenticate all connections to the instances. The program does not change."`
	ServicePort *int  `placeholder:"PORT" help:"Port for calls by name. Default: --port if set, or else any. HTTP and gRPC services also answer on 80."`
	Concurrency *int  `placeholder:"N" help:"Maximum concurrent requests per instance. Default: 100."`

	FurtherPort []uint16 `placeholder:"PORT" help:"Another TCP port on which the instances listen, for calls by name. May be repeated. Replaces the earlier list; 0 empties it."`
	AllPorts    *bool    `negatable:"" help:"Let the application's workloads, and the callers that the policy lists, connect to any TCP port."`

	RequestTimeout *time.Duration `placeholder:"DURATION" help:"Maximum time to the first byte of a response, and maximum pause in its body. Default: 60s."`
	RequestGroup   *string        `placeholder:"GROUP" help:"Name of a group of revisions that share one request queue. Only one revision in a group serves requests at a time. Default (empty): a separate group per revision."`
	Affinity       *bool          `name:"session-affinity" negatable:"" help:"Keep the requests of a session on one instance, with a cookie."`
}

func (f requestFlags) apply(t *workload.Template) {
	setIfGiven(&t.Protocol, f.Protocol)
	setIfGiven(&t.MTLS, f.MTLS)
	setIfGiven(&t.ServicePort, f.ServicePort)
	setIfGiven(&t.Concurrency, f.Concurrency)
	setIfGiven(&t.RequestTimeout, f.RequestTimeout)
	setIfGiven(&t.Group, f.RequestGroup)
	setIfGiven(&t.SessionAffinity, f.Affinity)
	f.applyPorts(t)
}

func (f requestFlags) applyPorts(t *workload.Template) {
	setIfGiven(&t.AllPorts, f.AllPorts)
	if !t.AllPorts {
		t.AllPortsCallers = nil
	}
	if len(f.FurtherPort) > 0 {
		t.FurtherPorts = nil
	}
	for _, port := range f.FurtherPort {
		if port != 0 {
			t.FurtherPorts = workload.WithFurtherPort(t.FurtherPorts, uint32(port))
		}
	}
}

type replacementFlags struct {
	ReadyTimeout *time.Duration `placeholder:"DURATION" help:"Time for the new revision to become ready. Default: 60s, or more if the startup probe allows."`
	Drain        *time.Duration `placeholder:"DURATION" help:"Time allowed for in-flight requests to finish when an instance is stopped. After a deploy, that happens when the old revision leaves standby. Default: 30s."`
	GracePeriod  *time.Duration `placeholder:"DURATION" help:"Time from SIGTERM to SIGKILL when an instance stops. Default: 10s."`
	Handover     *string        `placeholder:"MODE" help:"Set to 'exclusive' to stop the old revision before starting the new one, queuing requests in between. Default (empty): the revisions overlap, unless a volume allows one writer."`
}

func (f replacementFlags) apply(t *workload.Template) {
	setIfGiven(&t.ReadyTimeout, f.ReadyTimeout)
	setIfGiven(&t.Drain, f.Drain)
	setIfGiven(&t.GracePeriod, f.GracePeriod)
	setIfGiven(&t.Handover, f.Handover)
}
