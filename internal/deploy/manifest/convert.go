package manifest

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	podPath       = "spec.template.spec"
	containerPath = podPath + ".containers[0]"
)

// Knative's defaults, which apply to manifests with its apiVersion.
const (
	knativePort    = 8080
	knativeTimeout = 5 * time.Minute
)

// highConcurrency stands in for unlimited concurrency. It is the highest limit that Knative allows.
const highConcurrency = 1000

// converter turns one decoded document into a Service.
type converter struct {
	*report
	doc       serviceDocument
	pod       revisionSpec
	container container // the one that is being converted
	path      string    // of container
	isSidecar bool
	out       *Service
	t         *workload.Template // part of out, or else the settings of a sidecar
	scaling   *scalingAnnotations
}

func convert(r *report, doc serviceDocument) Service {
	s, pod := Service{Name: doc.Metadata.Name}, doc.Spec.Template.Spec
	r.check("metadata.name", naming.CheckServiceName(s.Name))
	if len(pod.Containers) == 0 {
		r.add(Invalid, podPath+".containers", "must list a container")
		return s
	}
	c := converter{report: r, doc: doc, pod: pod, out: &s, t: &s.template, scaling: &scalingAnnotations{}}
	c.container, c.path = pod.Containers[pod.mainIndex()], elementPath(podPath+".containers", pod.mainIndex())
	c.container.Image = c.localImage()
	c.metadata()
	c.program()
	c.port()
	c.environment()
	c.volumes()
	c.mounts()
	c.resources()
	c.limits()
	c.probes()
	c.extensions()
	c.workloadSettings()
	c.application()
	c.runtime()
	c.rollout()
	c.autoscaling()
	c.security()
	c.sidecars()
	c.traffic()
	c.unusedFields()
	c.validate()
	return s
}

// validate applies the server's checks. It adds the settings in stages, so that an error can name its field.
func (c converter) validate() {
	s := c.out
	d := service.Desired{Service: s.Name, Instances: 1}
	check := func(path string) {
		if !c.failed() {
			c.check(path, d.Validate())
		}
	}
	d.Template.Container.Image, d.Traffic = "image", s.Traffic
	check("spec.traffic")
	d.Template.Metadata.Name = c.t.Metadata.Name
	check("spec.template.metadata.name")
	d.Instances, d.HostNames, d.Labels, d.Annotations = max(s.Instances, 1), s.HostNames, s.Labels, s.Annotations
	d.Autoscaling = s.Autoscaling
	d.Template = s.Template("sha256:" + strings.Repeat("0", 64)) // local files are read later
	check("")
	if !c.failed() {
		c.check(rolloutPath, s.Strategy.ValidateFor(d.Template))
	}
}

// checkPart validates some of a template's settings alone, so that an error can name their field.
func (c converter) checkPart(path string, part workload.Template) {
	part.Container.Image = "image"
	c.check(path, part.Validate())
}

func (c converter) isKnative() bool { return c.doc.APIVersion != nativeAPIVersion }

func (c converter) program() {
	in, source := c.container, c.doc.Fairlead.Source
	c.t.Dir, c.t.Artifact = in.WorkingDir, c.doc.Fairlead.Artifact
	if strings.HasPrefix(source, "sha256:") {
		c.t.Source = source
	} else {
		c.out.SourceDir = source
	}
	if in.Image != "" {
		c.image()
		return
	}
	if len(c.pod.ImagePullSecrets) > 0 {
		c.add(NoEffect, podPath+".imagePullSecrets", "has no effect without an image")
	}
	switch c.t.Command = slices.Concat(in.Command, in.Args); {
	case len(c.t.Command) == 0:
		c.add(Invalid, c.path, "set an image or a command")
	case source == "" && strings.Contains(c.t.Command[0], "/"):
		c.out.Executable = c.t.Command[0]
	}
}

// upperCaseRepository matches an image reference with a capital letter that is in neither its first
// element, which may be a registry, nor its tag.
var upperCaseRepository = regexp.MustCompile(`^[^/:]*[A-Z][^/]*$|/[^:]*[A-Z]`)

func (c converter) image() {
	path := c.path + ".image"
	in := c.container
	c.t.Container.Image = in.Image
	if strings.ContainsAny(in.Image, "${<") || strings.HasPrefix(in.Image, "ko://") {
		c.add(Invalid, path, "%q contains a placeholder; replace it with the name of a built image", in.Image)
	} else {
		c.check(path, workload.Template{Container: c.t.Container}.Validate())
	}
	if upperCaseRepository.MatchString(in.Image) && !c.failed() {
		c.add(NeedsImage, path, "%q cannot be pulled, because repository names are lower-case; "+
			"if it contains a placeholder, replace that before you apply the file", in.Image)
	}
	c.t.Command, c.t.Container.Args = in.Command, in.Args
	for i, secret := range c.pod.ImagePullSecrets {
		if i == 0 {
			c.t.Container.PullSecret = secret.Name
		} else if !c.isSidecar {
			c.add(NoEffect, elementPath(podPath+".imagePullSecrets", i), "has no effect: only the first secret is used")
		}
	}
}

func (c converter) declaredPort() port { return cmp.Or(c.container.Ports...) }

func (c converter) port() {
	declared := c.declaredPort()
	c.t.Protocol = map[string]view.Protocol{"h2c": view.HTTP2, "grpc": view.GRPC}[declared.Name]
	number := declared.ContainerPort
	if !c.t.IsContainer() {
		if number != 0 {
			c.add(NoEffect, c.path+".ports[0].containerPort", "has no effect without an image: listen on $PORT")
		}
		return
	}
	for _, e := range c.container.Env {
		if e.Name == "PORT" && number == 0 && !c.lacksMainPort() {
			number, _ = strconv.Atoi(e.Value) // an invalid value is reported with the environment
		}
	}
	if number == 0 && c.isKnative() {
		number = knativePort
	}
	c.t.Container.Port = number
	c.checkPart(c.path+".ports", workload.Template{Container: workload.Container{Port: number}})
}

func (c converter) resources() {
	quantity := func(field, text string, parse func(string) (int64, error)) int64 {
		n, err := parse(text)
		c.check(c.path+".resources."+field, err)
		return n
	}
	in := c.container.Resources
	c.t.Resources = workload.Resources{
		MemoryBytes:        quantity("limits.memory", in.Limits.Memory, userfile.Size),
		MemoryRequestBytes: quantity("requests.memory", in.Requests.Memory, userfile.Size),
		MilliCPU:           quantity("limits.cpu", in.Limits.CPU, userfile.MilliCores),
		MilliCPURequest:    quantity("requests.cpu", in.Requests.CPU, userfile.MilliCores),
	}
	c.checkPart(c.path+".resources", workload.Template{Resources: c.t.Resources})
	c.extendedResources()
}

func (c converter) limits() {
	c.t.Resources.MaxProcesses = int64(c.doc.Fairlead.MaxProcesses)
	c.t.HostSelector = c.pod.NodeSelector
	c.check(podPath+".nodeSelector", naming.CheckLabels(c.t.HostSelector))
	c.t.GracePeriod = c.pod.GracePeriod.duration()
	c.t.RequestTimeout = cmp.Or(c.pod.ResponseStartTimeout, c.pod.Timeout).duration()
	if c.isKnative() {
		c.t.RequestTimeout = cmp.Or(c.t.RequestTimeout, knativeTimeout)
	}
	if n := c.pod.Concurrency; n != nil {
		if c.t.Concurrency = cmp.Or(*n, highConcurrency); *n == 0 {
			c.add(Differs, podPath+".containerConcurrency", "concurrency cannot be unlimited; using %d", highConcurrency)
		}
	}
}

func (c converter) probes() {
	c.t.Probes = workload.Probes{
		Startup:   c.probe(c.path+".startupProbe", c.container.StartupProbe),
		Readiness: c.probe(c.path+".readinessProbe", c.container.ReadinessProbe),
		Liveness:  c.probe(c.path+".livenessProbe", c.container.LivenessProbe),
	}
	if !c.failed() {
		c.checkPart(c.path, workload.Template{Probes: c.t.Probes})
	}
}

func (c converter) probe(path string, in *probe) fleet.Probe {
	if in == nil || *in == (probe{}) {
		return fleet.Probe{}
	}
	p := fleet.Probe{
		Type:         fleet.ProbeTCP, // Knative's default
		InitialDelay: in.InitialDelay.duration(), Period: in.Period.duration(), Timeout: in.Timeout.duration(),
		SuccessThreshold: in.SuccessThreshold, FailureThreshold: in.FailureThreshold, StartInterval: in.StartInterval.duration(),
	}
	switch {
	case in.HTTP != nil:
		p.Type, p.Path, p.Headers = fleet.ProbeHTTP, in.HTTP.Path, map[string]string{}
		if p.Path != "" && p.Path[0] != '/' {
			p.Path = "/" + p.Path
		}
		for _, h := range in.HTTP.Headers {
			p.Headers[h.Name] = h.Value
		}
		c.checkProbePort(path+".httpGet.port", in.HTTP.Port)
	case in.GRPC != nil:
		p.Type, p.GRPCService = fleet.ProbeGRPC, in.GRPC.Service
		c.checkProbePort(path+".grpc.port", in.GRPC.Port)
	case in.TCP != nil:
		c.checkProbePort(path+".tcpSocket.port", in.TCP.Port)
	case in.Exec != nil:
		p.Type, p.Command = fleet.ProbeExec, in.Exec.Command
	default:
		return p
	}
	c.exactlyOne(path, "httpGet, tcpSocket, grpc and exec", in.HTTP != nil, in.TCP != nil, in.GRPC != nil, in.Exec != nil)
	return p
}

func (c converter) checkProbePort(path, port string) {
	declared := c.declaredPort()
	number := strconv.Itoa(cmp.Or(c.t.Container.Port, declared.ContainerPort))
	if c.isSidecar {
		c.setSidecarPort(path, port)
	} else if !slices.Contains([]string{"", "0", "user-port", declared.Name, number}, port) {
		c.add(Unsupported, path, "a probe can only use the serving port; omit the port, or declare it as containerPort")
	} else if !c.t.IsContainer() && port == number && port != "0" {
		c.add(NoEffect, path, "has no effect without an image: the probe uses $PORT")
	}
	if host := strings.TrimSuffix(path, "port") + "host"; c.lines[host] != 0 {
		c.add(NoEffect, host, "has no effect: the probe uses the address at which gateways reach the instance")
	}
}

// extensions applies the fields under "fairlead", which override their Knative counterparts.
func (c converter) extensions() {
	in, t := c.doc.Fairlead, c.t
	t.User, t.Drain, t.Idempotent = in.User, in.Drain, in.Idempotent
	t.Group, t.Handover, t.MTLS, t.ServicePort = in.RequestGroup, in.Handover, in.MTLS, in.ServicePort
	c.furtherPorts()
	c.out.disablesMTLS = !in.MTLS && c.lines["fairlead.mtls"] != 0
	t.SessionAffinity = t.SessionAffinity || in.SessionAffinity
	t.Protocol = cmp.Or(view.Protocol(in.Protocol), t.Protocol)
	t.ReadyTimeout = cmp.Or(in.ReadyTimeout, t.ReadyTimeout)
	t.ReleaseCommand, t.ReleaseTimeout = in.Release.Command, in.Release.Timeout
	c.checkPart("fairlead.release", workload.Template{ReleaseCommand: t.ReleaseCommand, ReleaseTimeout: t.ReleaseTimeout})
	t.SmokeTest, t.SmokeTestTimeout = in.SmokeTest.Command, in.SmokeTest.Timeout
	c.checkPart("fairlead.smokeTest", workload.Template{SmokeTest: t.SmokeTest, SmokeTestTimeout: t.SmokeTestTimeout})
	if n := in.Instances; n != nil {
		c.out.Instances, c.out.zeroInstances = *n, *n == 0
	}
	var err error
	c.out.HostNames, err = service.NormalizeHostNames(c.out.Name, in.HostNames)
	c.check("fairlead.hostNames", err)
	t.Container.ShmBytes, err = userfile.Size(in.ShmSize)
	c.check("fairlead.shmSize", err)
	c.checkPart("fairlead.shmSize", workload.Template{Container: workload.Container{ShmBytes: t.Container.ShmBytes}})
}

// unusedFields reports the fields that another overrides, and the zeros that stand for a default.
func (c converter) unusedFields() {
	pod, own := c.pod, c.doc.Fairlead
	if pod.Timeout != 0 && pod.ResponseStartTimeout != 0 && pod.Timeout != pod.ResponseStartTimeout {
		c.add(NoEffect, podPath+".timeoutSeconds", "has no effect: responseStartTimeoutSeconds overrides it")
	}
	if name := c.declaredPort().Name; (name == "h2c" || name == "grpc") && (own.Protocol == "http" || own.Protocol == "tcp") {
		c.add(NoEffect, c.path+".ports[0].name", "has no effect: fairlead.protocol overrides it")
	}
	if path := podPath + ".terminationGracePeriodSeconds"; c.lines[path] != 0 && pod.GracePeriod == 0 {
		c.add(Differs, path, "0 stands for the default of %s; to kill instances at once, use 0.001", workload.DefaultGracePeriod)
	}
	if c.scaling.manual && c.out.Instances == 0 && !c.out.zeroInstances && !c.failed() {
		c.add(NoEffect, "metadata.annotations", "manual scaling has no effect without %smanualInstanceCount", cloudRun)
	}
}

func (c converter) security() {
	path := c.path + ".securityContext"
	pod, own := c.pod.SecurityContext, c.container.SecurityContext
	if shared := c.pod.HostUsers; shared != nil && *shared && c.t.IsContainer() && !c.isSidecar {
		c.add(NoEffect, podPath+".hostUsers", "has no effect: a container always has a user namespace of its own")
	} else if shared != nil && !*shared && !c.t.IsContainer() {
		c.add(Unsupported, podPath+".hostUsers", "cannot be enforced without an image")
	}
	if !c.t.IsContainer() {
		for _, p := range []string{podPath + ".securityContext", path} {
			if c.lines[p] != 0 {
				c.add(Unsupported, p, "cannot be enforced without an image; to choose a user, set fairlead.user")
			}
		}
		return
	}
	switch user, group := cmp.Or(own.RunAsUser, pod.RunAsUser), cmp.Or(own.RunAsGroup, pod.RunAsGroup); {
	case user != nil && c.t.User != "":
		c.add(Invalid, "fairlead.user", "cannot be combined with runAsUser")
	case user != nil && group != nil:
		c.t.User = fmt.Sprintf("%d:%d", *user, *group)
	case user != nil:
		c.t.User = strconv.Itoa(*user)
	case group != nil:
		c.add(Unsupported, path, "runAsGroup is not supported without runAsUser")
	}
	if own.AllowEscalation {
		c.add(NoEffect, path+".allowPrivilegeEscalation", "has no effect: containers can never gain privileges")
	}
	c.t.Container.RunAsNonRoot = *cmp.Or(own.RunAsNonRoot, pod.RunAsNonRoot, new(false))
	c.t.Container.ReadOnlyRoot, c.t.Container.DropCapabilities = own.ReadOnlyRoot, own.Capabilities.Drop
	c.checkPart(path+".capabilities.drop",
		workload.Template{Container: workload.Container{DropCapabilities: own.Capabilities.Drop}})
}

func (c converter) traffic() {
	if len(c.doc.Spec.Traffic) == 0 && c.isKnative() {
		c.out.Traffic = []service.Target{{Percent: 100}}
	}
	for i, in := range c.doc.Spec.Traffic {
		if in.LatestRevision != nil {
			c.exactlyOne(elementPath("spec.traffic", i), "latestRevision: true and revisionName",
				*in.LatestRevision, in.RevisionName != "")
		}
		c.out.Traffic = append(c.out.Traffic, service.Target{Revision: in.RevisionName, Percent: in.Percent, Tag: in.Tag})
	}
}
