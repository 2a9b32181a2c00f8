package autoscaling

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/autoscaling/types"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// phase summarizes the lifecycle states of an EC2 instance.
type phase int

const (
	outOfService phase = iota // launching, in standby, detached or in a warm pool
	inService
	replacing // its root volume, which restarts it
	terminating
)

func phaseOf(state types.LifecycleState) phase {
	switch {
	case state == types.LifecycleStateInService:
		return inService
	case strings.HasPrefix(string(state), string(types.LifecycleStateTerminating)):
		return terminating
	case strings.HasPrefix(string(state), string(types.LifecycleStateReplacingRootVolume)):
		return replacing
	}
	return outOfService
}

// after returns the phase of an instance that is described as p, and was in the phase last.
func (p phase) after(last phase) phase {
	switch {
	case p == outOfService:
		return p
	case last == replacing && p == inService: // the restart fell between two descriptions, and must be reported
		return outOfService
	}
	return max(p, last) // termination is final, so a later InService is a stale read
}

// leaving reports whether clients must stop using the instance.
func (p phase) leaving() bool { return p == replacing || p == terminating }

// group is an Auto Scaling group.
type group struct {
	name    string
	tagged  bool  // has the service tag
	problem error // with the tags
	// service and port are from the last valid tags, and are zero if there have been none.
	service string
	port    int32
	members map[string]*member // by instance ID
}

// member is an EC2 instance in a group.
type member struct {
	phase          phase
	waiting        bool // for lifecycle hooks, before it stops
	healthy        bool
	zone, revision string
	machine        awspoll.Machine // zero until it has been looked up
}

// newGroup converts a description. previous is the result for the last description, or nil.
func newGroup(described *types.AutoScalingGroup, previous *group, inherited map[string]awspoll.Registration) *group {
	if previous == nil {
		previous = &group{}
	}
	tags := map[string]string{}
	for _, tag := range described.Tags {
		tags[aws.ToString(tag.Key)] = aws.ToString(tag.Value)
	}
	service, tagged := tags[awspoll.ServiceTag]
	g := &group{name: aws.ToString(described.AutoScalingGroupName), tagged: tagged, members: map[string]*member{}}
	port, err := awspoll.ParsePort(tags[awspoll.PortTag])
	switch err = cmp.Or(awspoll.CheckService(service), err); {
	case !tagged:
		g.problem = remote.Errorf(remote.Misconfigured, "tag the group with the name of its service", "the tag %s is missing", awspoll.ServiceTag)
	case err != nil:
		g.service, g.port, g.problem = previous.service, previous.port, err
	default:
		g.service, g.port = service, port
	}
	for _, i := range described.Instances {
		m := &member{
			phase:   phaseOf(i.LifecycleState),
			waiting: i.LifecycleState == types.LifecycleStateTerminatingWait || i.LifecycleState == types.LifecycleStateReplacingRootVolumeWait,
			healthy: strings.EqualFold(aws.ToString(i.HealthStatus), "Healthy"),
			zone:    aws.ToString(i.AvailabilityZone), revision: aws.ToString(i.LaunchConfigurationName),
		}
		if template := i.LaunchTemplate; template != nil {
			m.revision = aws.ToString(template.LaunchTemplateName) + ":" + aws.ToString(template.Version)
		}
		id := aws.ToString(i.InstanceId)
		if r, ok := inherited[g.name+"/"+id]; ok && tagged && g.service == "" {
			if address, err := netip.ParseAddrPort(r.Address); err == nil {
				g.service, g.port = r.Service, int32(address.Port())
			}
		}
		if last := previous.members[id]; last != nil {
			m.phase = m.phase.after(last.phase)
			if m.phase != outOfService {
				m.machine = last.machine
			}
		}
		g.members[id] = m
	}
	return g
}

// instance returns a member's instance, or false if it has none.
func (g *group) instance(id string) (orchestrator.Instance, bool) {
	m := g.members[id]
	if g.service == "" || m.machine.IP == "" {
		return orchestrator.Instance{}, false
	}
	return orchestrator.Instance{
		Key:         fmt.Sprintf("%s/%d/%d", id, m.machine.Launched.Unix(), g.port),
		Workload:    id,
		Name:        g.name + "/" + id,
		Address:     net.JoinHostPort(m.machine.IP, strconv.Itoa(int(g.port))),
		Zone:        m.zone,
		Revision:    m.revision,
		Ready:       m.healthy,
		Terminating: m.phase.leaving(),
	}, true
}
