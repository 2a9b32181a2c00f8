package cli

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

// instanceFlags are the flags of `up` and `host` that control the resources given to instances.
type instanceFlags struct {
	Isolate     *bool      `name:"isolate" negatable:"" help:"Run each service as its own unprivileged user. Needs root. Default: on for 'fairlead host' run as root, otherwise off."`
	UIDRange    idRange    `name:"uid-range" placeholder:"FIRST-LAST" default:"1900000000-1999999999" help:"User IDs for --isolate. Default: ${default}."`
	InstanceDir string     `name:"instance-dir" placeholder:"DIR" help:"Directory for the source copies and secret files of services that run as other users. Only root may be able to write to it and its parents. Default: /var/lib/fairlead-instances."`
	PortRange   idRange    `name:"port-range" placeholder:"FIRST-LAST" default:"20000-31999" help:"Ports to give to instances. A released port is not reused for 10 minutes, because callers may have cached it, so allow for every instance started in that time. Default: ${default}."`
	Memory      memorySize `name:"allocatable-memory" placeholder:"SIZE" help:"Memory that instances may reserve in total, such as 14Gi. Default: all of the machine's memory."`
	ImageCache  memorySize `name:"image-cache-size" placeholder:"SIZE" default:"10Gi" help:"Disk space for container images on each host. Above it, the least recently used images that no instance needs are deleted. 0 selects the default. Default: ${default}."`

	Volumes map[string]string `name:"volume" mapsep:"none" placeholder:"NAME=DIR" help:"Let containers mount an existing directory as the volume NAME. May be repeated."`
}

func (f instanceFlags) instanceOptions(isolate bool) options.Instances {
	o := options.Instances{
		InstanceDir: f.InstanceDir, Ports: options.Range(f.PortRange), Volumes: f.Volumes,
		MemoryBytes: int64(f.Memory), ImageCacheBytes: int64(f.ImageCache),
	}
	if f.Isolate != nil {
		isolate = *f.Isolate
	}
	if isolate {
		o.UIDs = options.Range(f.UIDRange)
	}
	return o
}

// idRange is a flag value of the form FIRST-LAST.
type idRange options.Range

func (r *idRange) UnmarshalText(text []byte) error {
	from, to, _ := strings.Cut(string(text), "-")
	first, firstErr := strconv.ParseUint(from, 10, 31)
	last, lastErr := strconv.ParseUint(to, 10, 31)
	if firstErr != nil || lastErr != nil || first == 0 || first > last {
		return fmt.Errorf("invalid range %q: use two positive numbers, such as 20000-20999", text)
	}
	*r = idRange{First: uint32(first), Last: uint32(last)}
	return nil
}

// memorySize is a number of bytes, written as a Kubernetes quantity.
type memorySize int64

func (m *memorySize) UnmarshalText(text []byte) error {
	bytes, err := manifest.ParseMemory(string(text))
	*m = memorySize(bytes)
	return err
}
