package workload

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const minShmBytes = 4 << 10 // one page

var (
	capabilityNames = strings.Fields(`ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF
		CHECKPOINT_RESTORE CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE
		LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW
		PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE
		SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM`)
	// imageReference matches [REGISTRY/]NAME[:TAG][@DIGEST].
	imageReference = regexp.MustCompile(`^([\w.:\[\]-]+/)?\w[\w./-]*(:\w[\w.-]*)?(@sha256:[0-9a-f]+)?$`)
)

// DefaultCapabilities lists those that a container has unless it drops them. They are enough for an entrypoint
// to prepare files and switch users.
var DefaultCapabilities = []string{
	"CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}

// PinnedImage returns the image reference followed by its digest, such as "nginx:1.27@sha256:…".
func (c Container) PinnedImage() string {
	if c.Digest == "" || strings.Contains(c.Image, "@") {
		return c.Image
	}
	return c.Image + "@" + c.Digest
}

func (t Template) checkContainer() error {
	c := t.Container
	switch {
	case !t.IsContainer() && (Template{Container: c}).Equal(Template{}):
		return t.checkProcessMounts()
	case !t.IsContainer():
		return naming.Invalidf("add --image, or remove the container settings",
			"container settings, such as a port or a pull secret, require an image")
	case t.Source != "" || t.Artifact != "":
		return naming.Invalidf("add the files to the image",
			"an image cannot be combined with a source directory or an uploaded executable")
	case c.Port < 0 || c.Port > 65535:
		return naming.Invalidf("", "invalid container port %d: must be between 1 and 65535", c.Port)
	case c.ShmBytes != 0 && (c.ShmBytes < minShmBytes || c.ShmBytes > maxMemoryBytes):
		return naming.Invalidf("use a size with a unit, such as 256Mi",
			"invalid shared memory size of %d bytes: must be between 4Ki and 64Ti", c.ShmBytes)
	case len(t.Command) > 0 && t.Command[0] == "":
		return naming.Invalidf("omit the command to use the image's entrypoint", "the command is empty")
	}
	for _, capability := range c.DropCapabilities {
		if !slices.Contains(capabilityNames, strings.TrimPrefix(strings.ToUpper(capability), "CAP_")) {
			return naming.Invalidf("use a name such as NET_RAW, or ALL", "unknown capability %q", capability)
		}
	}
	return cmp.Or(c.checkImage(), t.checkMounts(), c.checkEmptyDirNames(),
		c.checkTmpfs(), c.checkIgnoredVolumes(), c.checkProcess(), checkArguments(slices.Concat(t.Command, c.Args)))
}

func (c Container) checkImage() error {
	if !imageReference.MatchString(c.Image) {
		return naming.Invalidf("use [REGISTRY/]NAME[:TAG], e.g. registry.example.com/api:1.4",
			"invalid image reference %q", c.Image)
	}
	if c.Digest == "" {
		return nil
	}
	if CheckDigest(c.Digest) != nil {
		return naming.Invalidf(`use "sha256:" followed by 64 lowercase hex digits`, "invalid image digest %q", c.Digest)
	}
	if _, pinned, ok := strings.Cut(c.Image, "@"); ok && pinned != c.Digest {
		return naming.Invalidf("", "image %s does not have the digest %s", c.Image, c.Digest)
	}
	return nil
}

var (
	containerHostname = naming.LazyRegexp(`^\w[\w.-]{0,62}$`)
	stopSignal        = naming.LazyRegexp(`(?i)^((SIG)?(HUP|INT|QUIT|ABRT|KILL|USR1|USR2|ALRM|TERM|WINCH|PWR)|[1-9]|[1-5][0-9]|6[0-3])$`)
)

// checkProcess validates the settings of the container's first process.
func (c Container) checkProcess() error {
	if c.Hostname != "" && !containerHostname().MatchString(c.Hostname) {
		return naming.Invalidf("use up to 63 letters, digits, dots, dashes and underscores", "invalid hostname %q", c.Hostname)
	}
	if c.StopSignal != "" && !stopSignal().MatchString(c.StopSignal) {
		return naming.Invalidf("use a name such as SIGINT, or a number", "invalid stop signal %q", c.StopSignal)
	}
	return nil
}
