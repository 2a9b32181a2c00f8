package awspoll

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
)

const maxFilterValues = 200

// Machine describes an EC2 instance.
type Machine struct {
	IP       string    // private
	Launched time.Time // of the latest start
}

// Operation is a method of an SDK client. Handlers store these, because a field of the client's type
// makes the linker keep all its operations, which for EC2 take tens of megabytes.
type Operation[In, Out, Options any] func(context.Context, *In, ...func(*Options)) (*Out, error)

// EC2 looks up EC2 instances.
type EC2 struct {
	describeInstances Operation[ec2.DescribeInstancesInput, ec2.DescribeInstancesOutput, ec2.Options]
}

// NewEC2 returns an EC2 that uses cfg.
func NewEC2(cfg aws.Config) EC2 { return EC2{ec2.NewFromConfig(cfg).DescribeInstances} }

// Machines returns EC2 instances by ID. It omits those that do not exist or have no address.
func (e EC2) Machines(ctx context.Context, ids []string) (map[string]Machine, error) {
	machines := map[string]Machine{}
	for batch := range slices.Chunk(ids, maxFilterValues) {
		// With InstanceIds instead of a filter, one unknown ID would fail the whole call.
		in := &ec2.DescribeInstancesInput{Filters: []types.Filter{{Name: aws.String("instance-id"), Values: batch}}}
		for {
			out, err := e.describeInstances(ctx, in)
			if err != nil {
				return nil, awsconfig.Classify("ec2:DescribeInstances", err)
			}
			for _, reservation := range out.Reservations {
				for _, i := range reservation.Instances {
					if ip := cmp.Or(aws.ToString(i.PrivateIpAddress), aws.ToString(i.Ipv6Address)); ip != "" {
						machines[aws.ToString(i.InstanceId)] = Machine{IP: ip, Launched: aws.ToTime(i.LaunchTime)}
					}
				}
			}
			if in.NextToken = out.NextToken; aws.ToString(in.NextToken) == "" {
				break
			}
		}
	}
	return machines, nil
}
