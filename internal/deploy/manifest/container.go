package manifest

import (
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// containerSpec has the settings of a service's, pool's or job's main container that Knative lacks.
type containerSpec struct {
	Hostname   string `yaml:"hostname" doc:"The container's own host name. Default: the instance's ID."`
	StopSignal string `yaml:"stopSignal" doc:"Replaces the image's STOPSIGNAL."`

	IgnoreImageVolumes []string `yaml:"ignoreImageVolumes" doc:"Paths at or below which an image's VOLUME needs no mount. Its files are lost when an instance exits."`
}

func (c converter) containerSettings() {
	in, out := c.doc.Fairlead.containerSpec, &c.t.Container
	out.Hostname, out.StopSignal, out.IgnoredVolumes = in.Hostname, in.StopSignal, in.IgnoreImageVolumes
	c.checkPart("fairlead.hostname", workload.Template{Container: workload.Container{Hostname: in.Hostname}})
	c.checkPart("fairlead.stopSignal", workload.Template{Container: workload.Container{StopSignal: in.StopSignal}})
	c.checkPart("fairlead.ignoreImageVolumes", workload.Template{Container: workload.Container{IgnoredVolumes: in.IgnoreImageVolumes}})
}

func exportContainerSettings(c workload.Container) containerSpec {
	return containerSpec{c.Hostname, c.StopSignal, c.IgnoredVolumes}
}
