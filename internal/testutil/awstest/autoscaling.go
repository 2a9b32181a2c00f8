package awstest

import (
	"net"
	"strconv"
	"testing"
)

// Machine is an EC2 instance in an Auto Scaling group.
type Machine struct {
	ID      string
	Address string // IP:PORT
}

// CreateGroup creates an Auto Scaling group that is tagged as a Fairlead service, and returns its
// instances. They have addresses but no processes.
func (m *Moto) CreateGroup(t testing.TB, name, service string, port, size int) []Machine {
	t.Helper()
	_, subnet := m.CreateSubnet(t)
	m.Query(t, "ec2:CreateLaunchTemplate", "LaunchTemplateName", name,
		"LaunchTemplateData.ImageId", "ami-12345678", "LaunchTemplateData.InstanceType", "t3.micro")
	m.Query(t, "autoscaling:CreateAutoScalingGroup", "AutoScalingGroupName", name, "VPCZoneIdentifier", subnet,
		"LaunchTemplate.LaunchTemplateName", name, "LaunchTemplate.Version", "1",
		"MinSize", "0", "MaxSize", "100", "DesiredCapacity", strconv.Itoa(size),
		"Tags.member.1.Key", "fairlead.dev/service", "Tags.member.1.Value", service,
		"Tags.member.2.Key", "fairlead.dev/port", "Tags.member.2.Value", strconv.Itoa(port))
	var machines []Machine
	for _, id := range m.Query(t, "autoscaling:DescribeAutoScalingGroups", "AutoScalingGroupNames.member.1", name).All("InstanceId") {
		ip := m.Query(t, "ec2:DescribeInstances", "InstanceId.1", id).Get("privateIpAddress")
		machines = append(machines, Machine{ID: id, Address: net.JoinHostPort(ip, strconv.Itoa(port))})
	}
	return machines
}
