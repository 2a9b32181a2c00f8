package kube

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Parts of a pod, in YAML.
const (
	running  = `status: {phase: Running, podIP: 10.0.0.1, containerStatuses: [{name: main, started: true, state: {running: {}}}]}`
	deleting = `metadata: {deletionTimestamp: "2030-01-01T00:01:00Z", deletionGracePeriodSeconds: 40}` + "\n"
)

func ended(state string) string {
	return `status: {phase: Failed, containerStatuses: [{name: main, state: {terminated: {` + state + `}}}]}`
}

func podFrom(t *testing.T, text string) *corev1.Pod {
	t.Helper()
	pod := new(corev1.Pod)
	if err := yaml.UnmarshalStrict([]byte(text), pod); err != nil {
		t.Fatal(err)
	}
	pod.Annotations, pod.Spec.NodeName = map[string]string{annotationMain: "main"}, "node"
	pod.Spec.ReadinessGates = []corev1.PodReadinessGate{{ConditionType: conditionReady}}
	return pod
}

func TestPod_Outcome(t *testing.T) {
	const never = time.Hour
	for name, tc := range map[string]struct {
		versions            []string
		exclusive, vanishes bool
		terminated          bool          // by the host, before the first version
		want                driver.Exit   // without its Detail
		after               time.Duration // at which the instance ends
	}{
		"running": {versions: []string{running}, after: never},
		"crash":   {versions: []string{running, ended(`exitCode: 7, reason: Error`)}, want: driver.Exit{Code: 7}},
		"out of memory": {
			versions: []string{ended(`exitCode: 137, reason: OOMKilled`)}, want: driver.Exit{Code: 137, OutOfMemory: true},
		},
		"exits cleanly when it is evicted": {
			versions: []string{deleting + running, deleting + ended(`finishedAt: "2030-01-01T00:00:30Z"`)}, want: driver.Exit{Disrupted: true},
		},
		"evicted while the host was down": {
			versions: []string{deleting + ended(`exitCode: 143, finishedAt: "2030-01-01T00:00:30Z"`)}, want: driver.Exit{Disrupted: true},
		},
		"finished, and then deleted, while the host was down": {
			versions: []string{deleting + ended(`exitCode: 3, finishedAt: "2030-01-01T00:00:10Z"`)}, want: driver.Exit{Code: 3},
		},
		"deleted by force":          {versions: []string{running}, vanishes: true, want: driver.Exit{Disrupted: true}},
		"node rebooted":             {versions: []string{running, ended(`exitCode: 255, reason: Unknown`)}, want: driver.Exit{Disrupted: true}},
		"rejected by the node":      {versions: []string{`status: {phase: Failed, reason: OutOfcpu}`}, want: driver.Exit{Disrupted: true}},
		"exceeded its own storage":  {versions: []string{`status: {phase: Failed, reason: Evicted}`}, want: driver.Exit{Unknown: true}},
		"abandoned on a lost node":  {versions: []string{deleting + running}, want: driver.Exit{Disrupted: true}, after: 70 * time.Second},
		"one writer on a lost node": {versions: []string{deleting + running}, exclusive: true, after: never},
		"one writer deleted by force": {
			versions: []string{running}, exclusive: true, vanishes: true, want: driver.Exit{Disrupted: true}, after: 16 * time.Second,
		},
		"evicted for its node's memory": {
			versions: []string{`status: {phase: Failed, reason: Evicted, conditions: [{type: DisruptionTarget, status: "True", reason: TerminationByKubelet}]}`},
			want:     driver.Exit{Disrupted: true},
		},
		"outlasts its grace period": {
			versions: []string{deleting + ended(`exitCode: 137, reason: Error`)}, terminated: true, want: driver.Exit{Code: 137, GraceExpired: true},
		},
		"sidecar fails while the main container runs": {
			versions: []string{`status: {initContainerStatuses: [{name: proxy, lastState: {terminated: {exitCode: 2}}}]}`}, after: never,
		},
		"init container fails": {
			versions: []string{`status: {phase: Failed, initContainerStatuses: [{name: init, state: {terminated: {exitCode: 2}}}],
  containerStatuses: [{name: main, state: {waiting: {reason: PodInitializing}}}]}`},
			want: driver.Exit{Code: 2, Container: "init"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &Pod{d: &Driver{}, status: Status{WasReady: true}}
				if tc.exclusive {
					p.ref.Template.Handover = workload.HandoverExclusive
				}
				if tc.terminated {
					p.Terminate()
				}
				for _, version := range tc.versions {
					p.observe(podFrom(t, version), false)
				}
				if tc.vanishes {
					p.missing(time.Now())
				}
				if exit, _ := p.outcome(time.Now().Add(tc.after - 1)); exit != nil && tc.after > 0 {
					t.Fatalf("it ended early, with %+v", exit)
				}
				exit, _ := p.outcome(time.Now().Add(tc.after))
				if tc.after == never {
					return
				}
				if exit == nil {
					t.Fatal("it has not ended")
				}
				if exit.Detail = ""; *exit != tc.want {
					t.Errorf("exit = %#v, want %#v", *exit, tc.want)
				}
			})
		})
	}
}

func TestPod_IsNotMissingFromAnEarlierListing(t *testing.T) {
	p, listed := &Pod{d: &Driver{}}, time.Now().Add(-time.Second)
	p.observe(podFrom(t, running), false)
	p.missing(listed)
	if status, _ := p.Status(); status.Deleted {
		t.Error("a listing that began before the pod was created has removed it")
	}
}

func TestPod_WaitReason(t *testing.T) {
	waiting := func(reason string) string {
		return `status: {containerStatuses: [{name: main, state: {waiting: {reason: ` + reason + `}}}]}`
	}
	for text, want := range map[string]fleet.WaitReason{
		`status: {conditions: [{type: PodScheduled, status: "False", reason: Unschedulable}]}`: fleet.WaitUnschedulable,

		waiting("ContainerCreating"):          fleet.WaitStarting,
		waiting("ImagePullBackOff"):           fleet.WaitImagePull,
		waiting("ErrImagePull"):               fleet.WaitImagePull,
		waiting("CreateContainerConfigError"): fleet.WaitContainerConfig,
		running:                               "",
	} {
		p := &Pod{}
		p.observe(podFrom(t, text), false)
		if status, _ := p.Status(); status.Wait != want || status.IP.IsValid() != (want == "") {
			t.Errorf("%s: status = %+v, want the reason %q", text, status, want)
		}
	}
}

func TestPolicy(t *testing.T) {
	policy := Policy{
		Namespaces: []string{"apps", "pay=pay-*"}, ServiceAccounts: []string{"reader", "admin=ops"},
		NodeLabels: []string{"example.com/*"}, Taints: []string{"gpu"}, ExtendedResources: []string{"nvidia.com/gpu"},
	}
	type settings = workload.KubernetesSettings
	for _, tc := range []struct {
		workload string
		settings settings
		selector string
		allowed  bool
	}{
		{"web", settings{ServiceAccount: "reader"}, "topology.kubernetes.io/zone", true},
		{"pay-api", settings{Namespace: "pay"}, "example.com/pool", true},
		{"web", settings{Namespace: "pay"}, "", false},
		{"web", settings{Namespace: "kube-system"}, "", false},
		{"ops", settings{ServiceAccount: "admin"}, "", true},
		{"web", settings{ServiceAccount: "admin"}, "", false},
		{"web", settings{}, "node-role.kubernetes.io/control-plane", false},
		{"web", settings{Tolerations: []workload.Toleration{{Key: "gpu"}}}, "", true},
		{"web", settings{Tolerations: []workload.Toleration{{Operator: "Exists"}}}, "", false},
		{"web", settings{ExtendedResources: map[string]int64{"nvidia.com/gpu": 1}}, "", true},
		{"web", settings{ExtendedResources: map[string]int64{"amd.com/gpu": 1}}, "", false},
	} {
		template := workload.Template{Kubernetes: tc.settings}
		if tc.selector != "" {
			template.HostSelector = map[string]string{tc.selector: "x"}
		}
		if err := policy.check(tc.workload, template); (err == nil) != tc.allowed || err != nil && !errors.Is(err, errcode.Invalid) {
			t.Errorf("%+v: check = %v", tc, err)
		}
	}
}

func TestSecurityContext_LetsProgramsWithFileCapabilitiesStart(t *testing.T) {
	for _, tc := range []struct {
		user       string
		drop       []string
		wantAdd    string
		restricted bool
	}{
		{"101", nil, "[NET_BIND_SERVICE]", true},
		{"101", []string{"NET_RAW"}, "[NET_BIND_SERVICE]", true},
		{"101", []string{"cap_net_bind_service"}, "[]", true},
		{"101", []string{"ALL"}, "[]", true},
		{"root", nil, "[]", false}, // the runtime's defaults include it
	} {
		s, err := securityContext(workload.Template{Container: workload.Container{ImageUser: tc.user, DropCapabilities: tc.drop}})
		if err != nil || fmt.Sprint(s.Capabilities.Add) != tc.wantAdd || slices.Contains(s.Capabilities.Drop, "ALL") != tc.restricted {
			t.Errorf("%+v: got %+v, %v", tc, s.Capabilities, err)
		}
	}
}
