package autoscaling

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/awspoll/awspolltest"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

const (
	complete  = "autoscaling:CompleteLifecycleAction"
	heartbeat = "autoscaling:RecordLifecycleActionHeartbeat"
	describe  = "autoscaling:DescribeAutoScalingGroups"

	notification = `{"AutoScalingGroupName":"g","EC2InstanceId":"i-2","LifecycleHookName":"backup","LifecycleTransition":"autoscaling:EC2_INSTANCE_TERMINATING"}`
	// settle is long enough for a periodic listing, or for the retry of a failed call.
	settle = 2 * time.Minute
)

// fakeGroups serves Auto Scaling. Unlike moto, it has wait states, lifecycle actions and batch limits.
type fakeGroups struct {
	*awspolltest.Fake
	mu     sync.Mutex
	groups map[string]string // XML, by name
}

func newFakeGroups() *fakeGroups {
	f := &fakeGroups{Fake: awspolltest.NewFake(), groups: map[string]string{}}
	f.Intercept("autoscaling:*", func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
		form := call.Form()
		if form.Has("AutoScalingGroupNames.member.51") {
			awstest.WriteError(w, r, "ValidationError", "too many names")
			return true
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		fmt.Fprintf(w, "<%sResponse><%[1]sResult>", form.Get("Action"))
		if call.Action == describe {
			names := slices.DeleteFunc(slices.Sorted(maps.Keys(f.groups)), func(name string) bool {
				return form.Has("AutoScalingGroupNames.member.1") && !strings.Contains(call.Body+"&", "="+name+"&")
			})
			start, _ := strconv.Atoi(form.Get("NextToken"))
			if start+100 < len(names) {
				names = names[:start+100]
				fmt.Fprintf(w, "<NextToken>%d</NextToken>", start+100)
			}
			fmt.Fprint(w, "<AutoScalingGroups>")
			for _, name := range names[start:] {
				fmt.Fprint(w, f.groups[name])
			}
			fmt.Fprint(w, "</AutoScalingGroups>")
		}
		fmt.Fprintf(w, "</%sResult></%[1]sResponse>", form.Get("Action"))
		return true
	})
	return f
}

// set stores a group of the service "web". Each instance is "ID STATE [HEALTH]".
func (f *fakeGroups) set(name, port string, instances ...string) {
	xml := fmt.Sprintf(`<member><AutoScalingGroupName>%s</AutoScalingGroupName><Tags>
		<member><Key>fairlead.dev/service</Key><Value>web</Value></member>
		<member><Key>fairlead.dev/port</Key><Value>%s</Value></member></Tags><Instances>`, name, port)
	for _, instance := range instances {
		fields := strings.Fields(instance + " Healthy")
		xml += fmt.Sprintf("<member><InstanceId>%s</InstanceId><LifecycleState>%s</LifecycleState><HealthStatus>%s</HealthStatus></member>",
			fields[0], fields[1], fields[2])
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.groups[name] = xml + "</Instances></member>"
}

func (f *fakeGroups) run(t *testing.T, groups ...string) *awspolltest.Reporter {
	p, err := New(&pb.AutoScalingSource{Groups: groups, QueueUrl: awspolltest.QueueURL}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	p.(*provider).LoadConfig = f.LoadConfig
	return awspolltest.Run(t, p)
}

func TestNew_RejectsGroupARN(t *testing.T) {
	if _, err := New(&pb.AutoScalingSource{Groups: []string{"arn:aws:autoscaling:us-east-1:1:g"}}, nil); !errors.Is(err, errcode.Invalid) {
		t.Errorf("got %v, want Invalid", err)
	}
}

func TestAutoScaling_FollowsStatesAndTags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeGroups()
		f.set("g", "80", "i-1 InService", "i-2 InService Unhealthy", "i-3 Pending:Wait", "i-4 Standby", "i-5 Terminating", "unknown InService")
		r := f.run(t, "g", "typo")
		const typo = "problem NotFound group typo"
		r.Expect("web 10.0.0.1:80", "web 10.0.0.2:80 unready", "web 10.0.0.5:80 terminating", typo)

		// An invalid tag and a stale read change nothing.
		f.set("g", "http", "i-1 InService", "i-2 Standby", "i-5 InService")
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:80", "web 10.0.0.5:80 terminating", "problem Misconfigured group g", typo)
		if !r.Stopped("i-2") {
			t.Error("the move to standby was not confirmed")
		}

		key := r.Instance("i-1").Key
		f.set("g", "http", "i-1 InService")
		r = r.Restart()
		r.Expect("web 10.0.0.1:80", "problem Misconfigured group g", typo)
		if r.Instance("i-1").Key != key {
			t.Error("the key changed with the leader")
		}

		f.set("g", "81", "i-1 InService")
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:81", typo)
		if r.Instance("i-1").Key == key {
			t.Error("the key did not change with the port")
		}
		if calls := f.Calls(complete); len(calls) > 0 {
			t.Errorf("completed the hook of an instance that was not waiting for termination: %v", calls)
		}
	})
}

func TestAutoScaling_RootVolumeReplacement(t *testing.T) {
	for name, later := range map[string][]string{
		"every state is seen":   {"ReplacingRootVolume:Proceed", "RootVolumeReplaced", "InService"},
		"the restart is missed": {"InService"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeGroups()
				f.set("g", "80", "i-1 InService")
				r := f.run(t)
				r.Expect("web 10.0.0.1:80")
				f.set("g", "80", "i-1 ReplacingRootVolume:Wait")
				time.Sleep(settle)
				r.Expect("web 10.0.0.1:80 terminating")
				if len(f.Calls(complete)) > 0 || len(f.Calls(heartbeat)) == 0 {
					t.Fatal("the hook was not held until the withdrawal")
				}
				close(r.Withdrawn)
				synctest.Wait()
				if calls := f.Calls(complete); len(calls) != 1 {
					t.Fatalf("got the completions %v, want one", calls)
				}
				for _, state := range later {
					f.set("g", "80", "i-1 "+state)
					time.Sleep(settle)
				}
				r.Expect("web 10.0.0.1:80")
				if !r.Stopped("i-1") {
					t.Error("the restart was not reported")
				}
			})
		})
	}
}

func TestAutoScaling_PartialListingRemovesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeGroups()
		var names, all []string
		for n := range 250 {
			names, all = append(names, fmt.Sprint("g", n)), append(all, fmt.Sprintf("web 10.0.0.%d:80", n))
			f.set(names[n], "80", fmt.Sprintf("i-%d InService", n))
		}
		r := f.run(t, names...)
		r.Expect(all...)
		r.Stop()

		allow := f.Fail("ec2:*", "UnauthorizedOperation")
		r = f.run(t)
		r.Expect("problem PermissionDenied")
		allow()
		time.Sleep(10 * time.Second)
		r.Expect(all...)

		f.Intercept(describe, func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
			if call.Form().Has("NextToken") {
				awstest.WriteError(w, r, "Throttling", "Rate exceeded")
			}
			return call.Form().Has("NextToken")
		})
		time.Sleep(time.Minute)
		r.Expect(append(all, "problem Throttled")...)
	})
}

func TestAutoScaling_HookCompletesAfterWithdrawal(t *testing.T) {
	viaSNS, _ := json.Marshal(map[string]string{"Type": "Notification", "Message": notification})
	for name, message := range map[string]string{
		"SQS": notification, "SNS": string(viaSNS), "EventBridge": `{"detail":` + notification + `}`, "lost message": "", "new leader": notification,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeGroups()
				f.set("g", "80", "i-1 InService", "i-2 InService")
				r := f.run(t)
				r.Expect("web 10.0.0.1:80", "web 10.0.0.2:80")

				f.set("g", "80", "i-1 InService", "i-2 Terminating:Wait")
				if message == "" {
					time.Sleep(30 * time.Second)
				} else {
					f.Queue <- message
					f.Queue <- message
				}
				r.Expect("web 10.0.0.1:80", "web 10.0.0.2:80 terminating")
				if name == "new leader" {
					r = r.Restart()
				}
				time.Sleep(time.Minute)
				if completed, heartbeats := len(f.Calls(complete)), len(f.Calls(heartbeat)); completed != 0 || heartbeats < 6 {
					t.Fatalf("before the withdrawal: got %d completions and %d heartbeats, want 0 and at least 6", completed, heartbeats)
				}

				close(r.Withdrawn)
				synctest.Wait()
				heartbeats := len(f.Calls(heartbeat))
				time.Sleep(settle) // the instance still waits for the hook "backup"
				calls := f.Calls(complete)
				if len(calls) != 1 || len(f.Calls(heartbeat)) != heartbeats {
					t.Fatalf("got %d completions and %d more heartbeats, want 1 and 0", len(calls), len(f.Calls(heartbeat))-heartbeats)
				}
				if form := calls[0].Form(); form.Get("LifecycleHookName") != "fairlead" || form.Get("InstanceId") != "i-2" ||
					form.Get("AutoScalingGroupName") != "g" || form.Get("LifecycleActionResult") != "CONTINUE" {
					t.Errorf("got completion %v", form)
				}
			})
		})
	}
}

func TestAutoScaling_HookCompletionIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeGroups()
		f.set("g", "80", "i-1 Terminating:Wait")
		f.Deny(complete)
		r := f.run(t)
		close(r.Withdrawn)
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:80 terminating", "problem PermissionDenied instance g/i-1")

		// The action has timed out, or the group has only other hooks.
		f.Fail(complete, "ValidationError")
		before := len(f.Calls(complete))
		time.Sleep(settle)
		r.Expect("web 10.0.0.1:80 terminating")
		if n := len(f.Calls(complete)) - before; n != 1 {
			t.Errorf("got %d more attempts, want 1", n)
		}
	})
}
