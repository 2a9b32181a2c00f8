package ecs

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll/awspolltest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

type object = map[string]any

const (
	arnPrefix = "arn:aws:ecs:us-east-1:1:"
	// settle is long enough for a periodic listing, or for the retry of a failed one.
	settle = 2 * time.Minute
)

// fakeECS serves the cluster "prod". Unlike moto, it has pages, batch limits, versions and health.
type fakeECS struct {
	*awspolltest.Fake
	mu         sync.Mutex
	tasks      map[string]object
	failures   map[string]string // reasons, by task ID
	definition string            // the response to DescribeTaskDefinition
}

func newFakeECS() *fakeECS {
	f := &fakeECS{
		Fake: awspolltest.NewFake(), tasks: map[string]object{}, failures: map[string]string{},
		definition: `{"taskDefinition":{"containerDefinitions":[{"portMappings":[{"containerPort":80}]}]}}`,
	}
	f.Intercept("ecs:*", f.serve)
	return f
}

func (f *fakeECS) serve(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	var in struct {
		NextToken string
		Tasks     []string
	}
	_ = json.Unmarshal([]byte(call.Body), &in)
	out := object{}
	switch call.Action {
	case "ecs:ListTasks":
		ids := slices.DeleteFunc(slices.Sorted(maps.Keys(f.tasks)), func(id string) bool { return f.tasks[id]["desiredStatus"] != "RUNNING" })
		start, _ := strconv.Atoi(in.NextToken)
		if start+100 < len(ids) {
			ids, out["nextToken"] = ids[:start+100], strconv.Itoa(start+100)
		}
		out["taskArns"] = ids[start:]
	case "ecs:DescribeTasks":
		if len(in.Tasks) == 0 || len(in.Tasks) > 100 {
			awstest.WriteError(w, r, "InvalidParameterException", "between 1 and 100 tasks are required")
			return true
		}
		var tasks, failures []object
		for _, id := range in.Tasks {
			if reason := f.failures[id]; reason != "" {
				failures = append(failures, object{"arn": arnPrefix + "task/" + id, "reason": reason})
			} else {
				tasks = append(tasks, f.tasks[id])
			}
		}
		out["tasks"], out["failures"] = tasks, failures
	case "ecs:DescribeTaskDefinition":
		_ = json.Unmarshal([]byte(f.definition), &out)
	case "ecs:DescribeContainerInstances":
		out["containerInstances"] = []object{{"containerInstanceArn": "host", "ec2InstanceId": "i-9"}}
	}
	return json.NewEncoder(w).Encode(out) == nil
}

// set stores the running task n of the service "web" at 10.0.0.n, with the fields of the JSON object
// changes. It returns the event that describes the task.
func (f *fakeECS) set(n int, changes string) (event string) {
	task := object{
		"taskArn": fmt.Sprint(arnPrefix, "task/prod/", n), "clusterArn": arnPrefix + "cluster/prod", "availabilityZone": "us-east-1a",
		"taskDefinitionArn": arnPrefix + "task-definition/app:7", "desiredStatus": "RUNNING", "lastStatus": "RUNNING", "version": 2,
		"tags":        []object{{"key": "fairlead.dev/service", "value": "web"}},
		"attachments": []object{{"type": "ElasticNetworkInterface", "details": []object{{"name": "privateIPv4Address", "value": fmt.Sprint("10.0.0.", n)}}}},
	}
	if err := json.Unmarshal([]byte("{"+changes+"}"), &task); err != nil {
		panic(err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tasks[strconv.Itoa(n)] = task
	data, _ := json.Marshal(object{"detail-type": "ECS Task State Change", "detail": task})
	return string(data)
}

func (f *fakeECS) failTask(id, reason string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failures[id] = reason
}

func (f *fakeECS) run(t *testing.T) *awspolltest.Reporter {
	p, err := New(&pb.ECSSource{Cluster: "prod", QueueUrl: awspolltest.QueueURL}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	p.(*provider).LoadConfig = f.LoadConfig
	return awspolltest.Run(t, p)
}

func TestNew_RejectsInvalidSpec(t *testing.T) {
	for name, spec := range map[string]*pb.ECSSource{
		"no cluster":     {},
		"cluster":        {Cluster: "a/b"},
		"queue ARN":      {Cluster: "prod", QueueUrl: "arn:aws:sqs:us-east-1:1:events"},
		"short interval": {Cluster: "prod", Interval: durationpb.New(time.Millisecond)},
		"role":           {Cluster: "prod", Aws: &pb.AWSAccess{RoleArn: "reader"}},
	} {
		if _, err := New(spec, nil); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%s: got %v, want Invalid", name, err)
		}
	}
}

func TestECS_ConvertsTasks(t *testing.T) {
	const (
		twoPorts    = `"containerDefinitions":[{"portMappings":[{"containerPort":80},{"containerPort":90,"name":"admin"}]}]`
		onePort     = `"containerDefinitions":[{"portMappings":[{"containerPort":80},{"containerPort":53,"protocol":"udp"}]}]`
		healthCheck = `"containerDefinitions":[{"portMappings":[{"containerPort":80}],"healthCheck":{"command":["CMD","true"]}}]`
		labeled     = `"containerDefinitions":[{"portMappings":[{"containerPort":70}]},
			{"dockerLabels":{"fairlead.dev/service":"api"},"portMappings":[{"containerPort":81}]}]`
		onHost        = `"attachments":[],"containerInstanceArn":"host"`
		misconfigured = "problem Misconfigured task definition app:7"
	)
	portTag := func(value string) string {
		return `"tags":[{"key":"fairlead.dev/service","value":"web"},{"key":"fairlead.dev/port","value":"` + value + `"}]`
	}
	for _, tt := range []struct{ name, definition, definitionTags, task, want string }{
		{name: "only TCP port", definition: onePort, want: "web 10.0.0.1:80"},
		{name: "port number", definition: twoPorts, task: portTag("8080"), want: "web 10.0.0.1:8080"},
		{name: "port name", definition: twoPorts, task: portTag("admin"), want: "web 10.0.0.1:90"},
		{name: "unknown port name", definition: twoPorts, task: portTag("grpc"), want: misconfigured},
		{name: "ambiguous port", definition: twoPorts, want: misconfigured},
		{name: "invalid name", definition: onePort, task: `"tags":[{"key":"fairlead.dev/service","value":"Web"}]`, want: misconfigured},
		{name: "not opted in", definition: twoPorts, task: `"tags":[]`},
		{name: "label", definition: labeled, task: `"tags":[]`, want: "api 10.0.0.1:81"},
		{name: "definition tag", definition: labeled, definitionTags: `{"key":"fairlead.dev/service","value":"v2"}`, task: `"tags":[]`, want: "v2 10.0.0.1:81"},
		{name: "task tag wins", definition: labeled, definitionTags: `{"key":"fairlead.dev/service","value":"v2"}`, want: "web 10.0.0.1:81"},
		{name: "pending", definition: onePort, task: `"lastStatus":"PENDING"`},
		{name: "no health result yet", definition: healthCheck, task: `"healthStatus":"UNKNOWN"`, want: "web 10.0.0.1:80 unready"},
		{name: "healthy", definition: healthCheck, task: `"healthStatus":"HEALTHY"`, want: "web 10.0.0.1:80"},
		{name: "unhealthy", definition: healthCheck, task: `"healthStatus":"UNHEALTHY"`, want: "web 10.0.0.1:80 unready"},
		{name: "host mode", definition: onePort + `,"networkMode":"host"`, task: onHost, want: "web 10.0.0.9:80"},
		{name: "bridge mode", definition: onePort, task: onHost + `,"containers":[{"networkBindings":[{"containerPort":80,"hostPort":32768}]}]`, want: "web 10.0.0.9:32768"},
		{name: "bridge mode without binding", definition: onePort, task: onHost, want: misconfigured},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeECS()
				f.definition = `{"taskDefinition":{` + tt.definition + `},"tags":[` + tt.definitionTags + `]}`
				f.set(1, tt.task)
				f.run(t).Expect(slices.DeleteFunc([]string{tt.want}, func(s string) bool { return s == "" })...)
			})
		})
	}
}

func TestECS_PartialListingRemovesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeECS()
		var all []string
		for n := range 250 {
			f.set(n, "")
			all = append(all, fmt.Sprintf("web 10.0.0.%d:80", n))
		}
		throttlePageTwo := func() func() {
			return f.Intercept("ecs:ListTasks", func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
				var in struct{ NextToken string }
				if _ = json.Unmarshal([]byte(call.Body), &in); in.NextToken == "100" {
					awstest.WriteError(w, r, "ThrottlingException", "Rate exceeded")
				}
				return in.NextToken == "100"
			})
		}
		// A new leader knows no tasks, so a partial listing would remove the others.
		for _, fault := range []struct {
			reason string
			inject func() (remove func())
		}{
			{"Throttled", throttlePageTwo},
			{"PermissionDenied", func() func() { return f.Deny("ecs:DescribeTaskDefinition") }},
			{"Unreachable", func() func() { f.failTask("99", "INTERNAL_ERROR"); return func() { f.failTask("99", "") } }},
		} {
			remove := fault.inject()
			r := f.run(t)
			time.Sleep(20 * time.Second)
			r.Expect("problem " + fault.reason)
			remove()
			time.Sleep(30 * time.Second)
			r.Expect(all...)
			r.Stop()
		}

		r := f.run(t)
		r.Expect(all...)
		throttlePageTwo()
		time.Sleep(settle)
		r.Expect(append(all, "problem Throttled")...)
	})
}

func TestECS_StaleEventsAndReadsUndoNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeECS()
		f.set(1, "")
		r := f.run(t)
		r.Expect("web 10.0.0.1:80")
		if i := r.Instance("1"); i.Name != "prod/1" || i.Zone != "us-east-1a" || i.Revision != "app:7" {
			t.Errorf("got instance %+v", i)
		}

		started := f.set(2, "")
		f.Queue <- "not JSON"
		f.Queue <- f.set(3, `"clusterArn":"cluster/other","desiredStatus":"STOPPED","taskArn":"task/other/1"`)
		f.Queue <- started
		r.Expect("web 10.0.0.1:80", "web 10.0.0.2:80")

		f.Queue <- f.set(1, `"version":3,"healthStatus":"UNHEALTHY"`)
		r.Expect("web 10.0.0.1:80 unready", "web 10.0.0.2:80")

		// A withdrawal does not depend on the ECS API.
		allow := f.Deny("ecs:*")
		f.Queue <- f.set(2, `"version":3,"desiredStatus":"STOPPED"`)
		r.Expect("web 10.0.0.1:80 unready", "web 10.0.0.2:80 terminating")
		allow()

		f.set(1, "")
		f.Queue <- f.set(2, "")
		r.Relist <- struct{}{}
		r.Expect("web 10.0.0.1:80 unready", "web 10.0.0.2:80 terminating")

		f.Queue <- f.set(2, `"version":4,"desiredStatus":"STOPPED","lastStatus":"STOPPED"`)
		r.Expect("web 10.0.0.1:80 unready")
		f.Queue <- f.set(2, "")
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:80 unready")
		if !r.Stopped("2") {
			t.Error("the stop was not confirmed")
		}
		if deleted := len(f.Calls("sqs:DeleteMessageBatch")); deleted != 8 {
			t.Errorf("%d messages were deleted, want all 8", deleted)
		}
	})
}

func TestECS_ListingReplacesLostEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeECS()
		for n := range 5 {
			f.set(n, "")
		}
		f.Deny("sqs:*")
		r := f.run(t)
		time.Sleep(time.Second)

		f.set(0, `"desiredStatus":"STOPPED"`)
		f.set(1, `"desiredStatus":"STOPPED","lastStatus":"STOPPED"`)
		f.set(2, `"desiredStatus":"STOPPED"`)
		f.failTask("2", "MISSING")
		f.failTask("3", "MISSING") // but still listed
		f.set(4, `"tags":[{"key":"fairlead.dev/service","value":"Invalid"}]`)
		time.Sleep(settle)
		r.Expect("web 10.0.0.0:80 terminating", "web 10.0.0.3:80", "web 10.0.0.4:80",
			"problem Misconfigured task definition app:7", "problem PermissionDenied queue "+awspolltest.QueueURL)
		if !r.Stopped("1") || r.Stopped("2") {
			t.Error("only the stop that ECS reported must be confirmed")
		}

		f.set(4, `"tags":[]`)
		time.Sleep(settle)
		r.Expect("web 10.0.0.0:80 terminating", "web 10.0.0.3:80", "problem PermissionDenied queue "+awspolltest.QueueURL)
		if n := len(f.Calls("ecs:DescribeTaskDefinition")); n != 1 {
			t.Errorf("the task definition was fetched %d times, want 1", n)
		}

		// A new leader also keeps a task whose tag has become invalid.
		before := r.Instance("3")
		f.failTask("3", "")
		f.set(3, `"tags":[{"key":"fairlead.dev/service","value":"Invalid"}]`)
		r = r.Restart()
		r.Expect("web 10.0.0.3:80", "problem Misconfigured task definition app:7", "problem PermissionDenied queue "+awspolltest.QueueURL)
		if after := r.Instance("3"); after != before {
			t.Errorf("got %+v, want %+v", after, before)
		}
	})
}

func TestECS_AllTasksMissingIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeECS()
		f.set(1, "")
		r := f.run(t)
		r.Expect("web 10.0.0.1:80")
		f.failTask("1", "MISSING")
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:80", "problem Unreachable")
		f.failTask("1", "")
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:80")
	})
}
