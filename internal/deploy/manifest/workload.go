package manifest

import "github.com/fairlead-platform/fairlead/internal/schema/workload"

// workloadSpec has the fields under "fairlead" that services, pools and jobs share. A new one is declared, converted and
// exported in this file.
type workloadSpec struct {
	localImageSpec
	Source       string `yaml:"source" doc:"A directory to upload, relative to the manifest, or the digest of an uploaded one."`
	Artifact     string `yaml:"artifact" doc:"The digest of an uploaded executable. A command with a slash replaces it."`
	User         string `yaml:"user" doc:"The user that runs the instances."`
	MaxProcesses int    `yaml:"maxProcesses" doc:"The limit on processes and threads per instance."`
	ShmSize      string `yaml:"shmSize" doc:"The size of the main container's /dev/shm. Default: 64Mi."`

	SharedVolumes []string `yaml:"sharedVolumes" doc:"Volumes that several instances and workloads may write at once. Others allow one writer."`
	applicationSpec

	Hostname   string `yaml:"hostname" doc:"The container's own host name. Default: the instance's ID."`
	StopSignal string `yaml:"stopSignal" doc:"Replaces the image's STOPSIGNAL."`
	Init       bool   `yaml:"init" doc:"Runs the program under an init process, which reaps orphans and forwards signals."`

	IgnoreImageVolumes []string `yaml:"ignoreImageVolumes" doc:"Paths at or below which an image's VOLUME needs no mount. Its files are lost when an instance exits."`

	Runtime   string `yaml:"runtime" doc:"Either hosts, or the name of a Kubernetes runtime. Default: the current one, or else the region's."`
	Namespace string `yaml:"kubernetesNamespace" doc:"The namespace of the pods on a Kubernetes runtime. Default: the runtime's first."`

	HostAccess []string `yaml:"hostAccess" doc:"What the instances may reach on a host: loopback, for the servers on its loopback addresses, and metadata, for a cloud's metadata service."`

	BlockOutbound bool `yaml:"blockOutbound" doc:"Limits a container to calling the services of its application."`
}

// workloadSettings converts the fields of workloadSpec that depend on no other part of the manifest.
func (c converter) workloadSettings() {
	in := c.doc.Fairlead.workloadSpec
	// set also validates the field alone, so that an error can name it.
	set := func(key string, assign func(t *workload.Template)) {
		var part workload.Template
		assign(&part)
		c.checkPart("fairlead."+key, part)
		assign(c.t)
	}
	set("hostname", func(t *workload.Template) { t.Container.Hostname = in.Hostname })
	set("stopSignal", func(t *workload.Template) { t.Container.StopSignal = in.StopSignal })
	set("init", func(t *workload.Template) { t.Container.Init = in.Init })
	set("ignoreImageVolumes", func(t *workload.Template) { t.Container.IgnoredVolumes = in.IgnoreImageVolumes })
	set("hostAccess", func(t *workload.Template) { t.HostAccess = workload.NormalizeHostAccess(in.HostAccess) })
	c.t.BlockOutbound = in.BlockOutbound // it is valid only with other fields
}

func exportWorkload(t workload.Template, dependsOn []string) workloadSpec {
	return workloadSpec{
		Source:             t.Source,
		Artifact:           t.Artifact,
		User:               t.User,
		MaxProcesses:       int(t.Resources.MaxProcesses),
		ShmSize:            formatMemory(t.Container.ShmBytes),
		SharedVolumes:      exportRevision(t).sharedVolumes(t),
		applicationSpec:    applicationSpec{t.Application, dependsOn, t.ServiceAliases},
		Hostname:           t.Container.Hostname,
		StopSignal:         t.Container.StopSignal,
		Init:               t.Container.Init,
		BlockOutbound:      t.BlockOutbound,
		IgnoreImageVolumes: t.Container.IgnoredVolumes,
		Runtime:            t.KubernetesRuntime(),
		Namespace:          t.Kubernetes.Namespace,
		HostAccess:         t.HostAccess,
	}
}

// KeepOmitted gives t the deployed values of the shared fields that a Compose file can express only under x-fairlead,
// unless they are among the given ones there.
func KeepOmitted(t *workload.Template, deployed workload.Template, given map[string]any) {
	if _, ok := given["kubernetesNamespace"]; !ok {
		t.Kubernetes.Namespace = deployed.Kubernetes.Namespace
	}
	if _, ok := given["hostAccess"]; !ok {
		t.HostAccess = deployed.HostAccess
	}
}
