package ecs

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/ecs"
	"github.com/aws/aws-sdk-go-v2/service/ecs/types"
	"k8s.io/apimachinery/pkg/util/cache"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll"
)

const (
	// maxBatch is the limit of ListTasks, DescribeTasks and DescribeContainerInstances.
	maxBatch = 100
	// cacheTTL limits the time until a change to the tags of a task definition is noticed.
	cacheTTL = 5 * time.Minute
)

// client reads one cluster. It is safe for concurrent use.
type client struct {
	cluster     string
	ecs         operations
	ec2         awspoll.EC2
	definitions *cache.Expiring // holds a definition by ARN
	hostIPs     *cache.Expiring // holds a string by the ARN of a container instance
}

type operations struct {
	ListTasks                  awspoll.Operation[ecs.ListTasksInput, ecs.ListTasksOutput, ecs.Options]
	DescribeTasks              awspoll.Operation[ecs.DescribeTasksInput, ecs.DescribeTasksOutput, ecs.Options]
	DescribeTaskDefinition     awspoll.Operation[ecs.DescribeTaskDefinitionInput, ecs.DescribeTaskDefinitionOutput, ecs.Options]
	DescribeContainerInstances awspoll.Operation[ecs.DescribeContainerInstancesInput, ecs.DescribeContainerInstancesOutput, ecs.Options]
}

func newClient(cfg aws.Config, cluster string) *client {
	c := ecs.NewFromConfig(cfg)
	return &client{
		cluster: cluster, ec2: awspoll.NewEC2(cfg), definitions: cache.NewExpiring(), hostIPs: cache.NewExpiring(),
		ecs: operations{c.ListTasks, c.DescribeTasks, c.DescribeTaskDefinition, c.DescribeContainerInstances},
	}
}

// listTasks returns the IDs of the tasks whose desired status is RUNNING.
func (c *client) listTasks(ctx context.Context) (ids []string, err error) {
	in := &ecs.ListTasksInput{Cluster: &c.cluster, DesiredStatus: types.DesiredStatusRunning, MaxResults: aws.Int32(maxBatch)}
	for {
		out, err := c.ecs.ListTasks(ctx, in)
		if err != nil {
			return nil, awsconfig.Classify("ecs:ListTasks", err)
		}
		for _, arn := range out.TaskArns {
			ids = append(ids, path.Base(arn))
		}
		if in.NextToken = out.NextToken; aws.ToString(in.NextToken) == "" {
			return ids, nil
		}
	}
}

// describeTasks returns the tasks with the given IDs, and the IDs that are unknown to ECS.
func (c *client) describeTasks(ctx context.Context, ids []string) (tasks []task, missing []string, err error) {
	for batch := range slices.Chunk(unique(ids), maxBatch) {
		out, err := c.ecs.DescribeTasks(ctx, &ecs.DescribeTasksInput{Cluster: &c.cluster, Tasks: batch, Include: []types.TaskField{types.TaskFieldTags}})
		if err == nil {
			err = checkFailures(out.Failures)
		}
		if err != nil {
			return nil, nil, awsconfig.Classify("ecs:DescribeTasks", err)
		}
		for _, failure := range out.Failures {
			missing = append(missing, path.Base(aws.ToString(failure.Arn)))
		}
		converted, err := c.convert(ctx, out.Tasks)
		if err != nil {
			return nil, nil, err
		}
		tasks = append(tasks, converted...)
	}
	return tasks, missing, nil
}

// checkFailures returns an error if an item of a batch failed for a reason other than its absence.
func checkFailures(failures []types.Failure) error {
	for _, f := range failures {
		if reason := aws.ToString(f.Reason); reason != "MISSING" {
			return fmt.Errorf("cannot describe %s: %s", aws.ToString(f.Arn), reason)
		}
	}
	return nil
}

// convert converts one batch of tasks, and fetches the definitions and hosts that they refer to.
func (c *client) convert(ctx context.Context, described []types.Task) ([]task, error) {
	tasks, definitions := make([]task, len(described)), make([]definition, len(described))
	var hosts []string
	for i := range described {
		t := &described[i]
		tasks[i] = task{id: path.Base(aws.ToString(t.TaskArn)), version: t.Version, phase: phaseOf(aws.ToString(t.DesiredStatus), aws.ToString(t.LastStatus))}
		if tasks[i].phase != running {
			continue
		}
		def, err := c.definition(ctx, aws.ToString(t.TaskDefinitionArn))
		if err != nil {
			return nil, err
		}
		definitions[i], tasks[i].service = def, def.tagsWith(t.Tags)[awspoll.ServiceTag]
		if tasks[i].service != "" && interfaceIP(t) == "" && t.ContainerInstanceArn != nil {
			hosts = append(hosts, *t.ContainerInstanceArn)
		}
	}
	ips, err := c.describeHosts(ctx, hosts)
	if err != nil {
		return nil, err
	}
	for i := range tasks {
		if t := &described[i]; tasks[i].service != "" {
			tasks[i].instance, tasks[i].problem = newInstance(t, definitions[i], ips[aws.ToString(t.ContainerInstanceArn)])
		}
	}
	return tasks, nil
}

func (c *client) definition(ctx context.Context, arn string) (definition, error) {
	if def, ok := c.definitions.Get(arn); ok {
		return def.(definition), nil
	}
	out, err := c.ecs.DescribeTaskDefinition(ctx, &ecs.DescribeTaskDefinitionInput{
		TaskDefinition: &arn, Include: []types.TaskDefinitionField{types.TaskDefinitionFieldTags},
	})
	if err == nil && out.TaskDefinition == nil {
		err = errors.New("the response is empty")
	}
	if err != nil {
		return definition{}, awsconfig.Classify("ecs:DescribeTaskDefinition", err)
	}
	def := newDefinition(out.TaskDefinition, out.Tags)
	c.definitions.Set(arn, def, cacheTTL)
	return def, nil
}

// describeHosts returns the IP addresses of at most maxBatch container instances, by ARN.
func (c *client) describeHosts(ctx context.Context, arns []string) (map[string]string, error) {
	ips := map[string]string{}
	arns = slices.DeleteFunc(unique(arns), func(arn string) bool {
		ip, cached := c.hostIPs.Get(arn)
		ips[arn], _ = ip.(string)
		return cached
	})
	if len(arns) == 0 {
		return ips, nil
	}
	out, err := c.ecs.DescribeContainerInstances(ctx, &ecs.DescribeContainerInstancesInput{Cluster: &c.cluster, ContainerInstances: arns})
	if err == nil {
		err = checkFailures(out.Failures)
	}
	if err != nil {
		return nil, awsconfig.Classify("ecs:DescribeContainerInstances", err)
	}
	var ids []string
	for _, host := range out.ContainerInstances {
		ids = append(ids, aws.ToString(host.Ec2InstanceId))
	}
	machines, err := c.ec2.Machines(ctx, ids)
	if err != nil {
		return nil, err
	}
	for _, host := range out.ContainerInstances {
		if machine, ok := machines[aws.ToString(host.Ec2InstanceId)]; ok {
			arn := aws.ToString(host.ContainerInstanceArn)
			ips[arn] = machine.IP
			c.hostIPs.Set(arn, machine.IP, cacheTTL)
		}
	}
	return ips, nil
}

func unique(s []string) []string { return slices.Compact(slices.Sorted(slices.Values(s))) }
