package ecs

import (
	"cmp"
	"maps"
	"net"
	"path"
	"slices"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ecs/types"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/view"
)

// phase is a stage in the life of a task. It only increases.
type phase int

const (
	starting phase = iota
	running
	stopping
	stopped
)

func phaseOf(desiredStatus, lastStatus string) phase {
	switch {
	case lastStatus == "STOPPED", lastStatus == "DELETED":
		return stopped
	case desiredStatus == "STOPPED", lastStatus == "DEACTIVATING", lastStatus == "STOPPING", lastStatus == "DEPROVISIONING":
		return stopping
	case lastStatus == "RUNNING":
		return running
	}
	return starting
}

// task is one observation of an ECS task.
type task struct {
	id      string
	version int64
	phase   phase

	// These fields are set only for a running task that has opted in.
	service  string
	instance orchestrator.Instance
	problem  error // why the instance is incomplete
}

// definition holds the parts of a task definition that discovery uses.
type definition struct {
	tags           map[string]string   // Docker labels, overridden by tags
	ports          []types.PortMapping // TCP only; those of the labeled container, if it has any
	hostNetwork    bool
	hasHealthCheck bool
}

func newDefinition(d *types.TaskDefinition, tags []types.Tag) definition {
	def := definition{tags: map[string]string{}, hostNetwork: d.NetworkMode == types.NetworkModeHost}
	var labeledPorts []types.PortMapping
	// In reverse, so that the first labeled container wins.
	for _, c := range slices.Backward(d.ContainerDefinitions) {
		ports := slices.DeleteFunc(slices.Clone(c.PortMappings), func(m types.PortMapping) bool {
			return m.Protocol == types.TransportProtocolUdp || m.ContainerPort == nil
		})
		def.ports = append(def.ports, ports...)
		if name, ok := c.DockerLabels[awspoll.ServiceTag]; ok {
			def.tags = map[string]string{awspoll.ServiceTag: name, awspoll.PortTag: c.DockerLabels[awspoll.PortTag]}
			labeledPorts = ports
		}
		// Only essential containers, the default, determine a task's health.
		def.hasHealthCheck = def.hasHealthCheck || c.HealthCheck != nil && (c.Essential == nil || *c.Essential)
	}
	if len(labeledPorts) > 0 {
		def.ports = labeledPorts
	}
	def.tags = def.tagsWith(tags)
	return def
}

func (d definition) tagsWith(overrides []types.Tag) map[string]string {
	tags := map[string]string{}
	maps.Copy(tags, d.tags)
	for _, tag := range overrides {
		tags[aws.ToString(tag.Key)] = aws.ToString(tag.Value)
	}
	return tags
}

// containerPort resolves the port tag: a number, the name of a port mapping, or empty for the only one.
func (d definition) containerPort(tag string) (int32, error) {
	for _, m := range d.ports {
		if tag == "" && len(d.ports) == 1 || tag != "" && tag == aws.ToString(m.Name) {
			return *m.ContainerPort, nil
		}
	}
	return awspoll.ParsePort(tag)
}

// interfaceIP returns the address of a task in awsvpc mode, and "" in the other modes.
func interfaceIP(t *types.Task) string {
	details := map[string]string{}
	for _, attachment := range t.Attachments {
		if aws.ToString(attachment.Type) == "ElasticNetworkInterface" {
			for _, detail := range attachment.Details {
				details[aws.ToString(detail.Name)] = aws.ToString(detail.Value)
			}
		}
	}
	return cmp.Or(details["privateIPv4Address"], details["ipv6Address"])
}

// hostPort returns the port to which a container port is bound in bridge mode, or 0.
func hostPort(t *types.Task, containerPort int32) int32 {
	for _, c := range t.Containers {
		for _, b := range c.NetworkBindings {
			if aws.ToInt32(b.ContainerPort) == containerPort && b.Protocol != types.TransportProtocolUdp {
				return aws.ToInt32(b.HostPort)
			}
		}
	}
	return 0
}

// hostPorts returns the value of [orchestrator.Instance.HostPorts] for a task in bridge mode.
func hostPorts(t *types.Task) view.EncodedMetadata {
	ports := map[string]int{}
	for _, c := range t.Containers {
		for _, b := range c.NetworkBindings {
			ports[strconv.Itoa(int(aws.ToInt32(b.ContainerPort)))] = int(hostPort(t, aws.ToInt32(b.ContainerPort)))
		}
	}
	return view.Metadata{Ports: ports}.Encode()
}

// newInstance converts a running task. hostIP is the address of its container instance, if known.
// The instance lacks a key and an address if there is an error.
func newInstance(t *types.Task, def definition, hostIP string) (orchestrator.Instance, error) {
	id := path.Base(aws.ToString(t.TaskArn))
	instance := orchestrator.Instance{
		Workload:  id,
		Ephemeral: true,
		Name:      path.Base(aws.ToString(t.ClusterArn)) + "/" + id,
		Zone:      aws.ToString(t.AvailabilityZone),
		Revision:  path.Base(aws.ToString(t.TaskDefinitionArn)),
		// The status is UNKNOWN both without a health check and before the first result.
		Ready: t.HealthStatus == types.HealthStatusHealthy || t.HealthStatus != types.HealthStatusUnhealthy && !def.hasHealthCheck,
	}
	tags := def.tagsWith(t.Tags)
	port, err := def.containerPort(tags[awspoll.PortTag])
	if err := cmp.Or(awspoll.CheckService(tags[awspoll.ServiceTag]), err); err != nil {
		return instance, err
	}
	if i := slices.IndexFunc(def.ports, func(m types.PortMapping) bool { return *m.ContainerPort == port }); i >= 0 {
		instance.Protocol = orchestrator.ProtocolOf(string(def.ports[i].AppProtocol), aws.ToString(def.ports[i].Name))
	}
	ip, reachablePort := interfaceIP(t), port
	if ip == "" {
		if ip = hostIP; !def.hostNetwork {
			reachablePort, instance.HostPorts = hostPort(t, port), hostPorts(t)
		}
	}
	if ip == "" || reachablePort == 0 {
		return instance, remote.Errorf(remote.Misconfigured, "use the awsvpc network mode, or map the port on an EC2 container instance",
			"port %d of task %s has no reachable address", port, id)
	}
	return withAddress(instance, net.JoinHostPort(ip, strconv.Itoa(int(reachablePort)))), nil
}

func withAddress(instance orchestrator.Instance, address string) orchestrator.Instance {
	instance.Address, instance.Key = address, instance.Workload+"/"+address
	return instance
}
