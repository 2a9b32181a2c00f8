// Package ecstest runs ECS tasks in moto. They have addresses but no processes: a test starts its own
// servers there.
package ecstest

import (
	"encoding/json"
	"net"
	"path"
	"strconv"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

type object = map[string]any

// Cluster is an ECS cluster. Like EventBridge, it sends its tasks' state changes to QueueURL.
type Cluster struct {
	Name     string
	QueueURL string

	moto                  *awstest.Moto
	subnet, securityGroup string
}

// Task is a running Fargate task.
type Task struct {
	ID, ARN string
	Address string // IP:PORT, where the IP address is random in 10.0.0.0/8
}

// NewCluster creates a cluster with its own VPC and queue.
func NewCluster(t testing.TB, m *awstest.Moto, name string) *Cluster {
	t.Helper()
	vpc, subnet := m.CreateSubnet(t)
	group := m.Query(t, "ec2:CreateSecurityGroup", "VpcId", vpc, "GroupName", name, "GroupDescription", name).Get("groupId")
	m.JSON(t, "ecs:CreateCluster", object{"clusterName": name}, nil)
	return &Cluster{Name: name, QueueURL: m.CreateQueue(t, name+"-events"), moto: m, subnet: subnet, securityGroup: group}
}

// RunTasks runs count tasks of a new task definition, tagged as instances of a Fairlead service.
func (c *Cluster) RunTasks(t testing.TB, service string, port, count int) []Task {
	t.Helper()
	c.moto.JSON(t, "ecs:RegisterTaskDefinition", object{
		"family": service, "networkMode": "awsvpc",
		"containerDefinitions": []object{{"name": "app", "image": service, "memory": 128, "portMappings": []object{{"containerPort": port}}}},
	}, nil)
	var out struct{ Tasks []json.RawMessage }
	c.moto.JSON(t, "ecs:RunTask", object{
		"cluster": c.Name, "taskDefinition": service, "count": count, "launchType": "FARGATE",
		"tags":                 []object{{"key": "fairlead.dev/service", "value": service}},
		"networkConfiguration": object{"awsvpcConfiguration": object{"subnets": []string{c.subnet}, "securityGroups": []string{c.securityGroup}}},
	}, &out)
	var tasks []Task
	for _, raw := range out.Tasks {
		var task struct {
			TaskArn     string
			Attachments []struct {
				Details []struct{ Name, Value string }
			}
		}
		if err := json.Unmarshal(raw, &task); err != nil {
			t.Fatal(err)
		}
		for _, detail := range task.Attachments[0].Details {
			if detail.Name == "privateIPv4Address" {
				tasks = append(tasks, Task{ID: path.Base(task.TaskArn), ARN: task.TaskArn, Address: net.JoinHostPort(detail.Value, strconv.Itoa(port))})
			}
		}
		c.sendEvent(t, raw)
	}
	return tasks
}

// StopTask stops a task. In moto, it is STOPPED at once.
func (c *Cluster) StopTask(t testing.TB, task Task) {
	t.Helper()
	var out struct{ Task json.RawMessage }
	c.moto.JSON(t, "ecs:StopTask", object{"cluster": c.Name, "task": task.ARN}, &out)
	c.sendEvent(t, out.Task)
}

func (c *Cluster) sendEvent(t testing.TB, task json.RawMessage) {
	t.Helper()
	event, _ := json.Marshal(object{"source": "aws.ecs", "detail-type": "ECS Task State Change", "detail": task})
	c.moto.JSON(t, "sqs:SendMessage", object{"QueueUrl": c.QueueURL, "MessageBody": string(event)}, nil)
}
