package awspoll

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/aws-sdk-go-v2/service/ec2/types"

	"github.com/fairlead-platform/fairlead/internal/platform/awsconfig"
)

const maxFilterValues = 200

// Machine describes an EC2 instance.
type Machine struct {
	IP       string    // private
	Launched time.Time // of the latest start
}

// DescribeMachines returns EC2 instances by ID. It omits those that do not exist or have no address.
func DescribeMachines(ctx context.Context, client *ec2.Client, ids []string) (map[string]Machine, error) {
	machines := map[string]Machine{}
	for batch := range slices.Chunk(ids, maxFilterValues) {
		// With InstanceIds instead of a filter, one unknown ID would fail the whole call.
		in := &ec2.DescribeInstancesInput{Filters: []types.Filter{{Name: aws.String("instance-id"), Values: batch}}}
		for {
			out, err := client.DescribeInstances(ctx, in)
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
