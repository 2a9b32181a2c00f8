package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// scriptedRollout serves a canary with steps of 5% and 50%, which spends a minute in each of its states
// and stays in the last one. A state is "PHASE REASON STEP", or an event such as "outage".
type scriptedRollout struct {
	fairleadv1connect.ServiceAPIServiceClient
	states []string
	start  time.Time
}

func (s *scriptedRollout) rollout() (*fairleadv1.Rollout, error) {
	elapsed := time.Since(s.start)
	state := strings.Fields(s.states[min(int(elapsed/time.Minute), len(s.states)-1)])
	switch state[0] {
	case "outage":
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("connection refused"))
	case "deleted":
		return nil, connect.NewWireError(connect.CodeNotFound, errors.New("no such service"))
	case "replaced":
		return &fairleadv1.Rollout{Revision: "web-00003", Generation: 3, Phase: "Watching"}, nil
	}
	step, _ := strconv.Atoi(state[2])
	return &fairleadv1.Rollout{
		Revision: "web-00002", Generation: 2, Strategy: &fairleadv1.RolloutStrategy{Canary: []int32{5, 50}},
		Phase: state[0], ReasonCode: state[1], Step: int32(step), Message: strings.Join(state, " "),
		Waiting:        strings.Contains("AwaitingPromotion Paused Inconclusive BothRevisionsFailing", state[1]),
		RevisionSample: &fairleadv1.RevisionSample{Requests: uint64(elapsed / time.Second)},
	}, nil
}

func (s *scriptedRollout) GetRollout(context.Context, *fairleadv1.GetRolloutRequest) (*fairleadv1.GetRolloutResponse, error) {
	r, err := s.rollout()
	return &fairleadv1.GetRolloutResponse{Rollout: r}, err
}

func (s *scriptedRollout) GetStatus(context.Context, *fairleadv1.GetStatusRequest) (*fairleadv1.GetStatusResponse, error) {
	return nil, errcode.New(errcode.Unavailable, "", "no status")
}

func TestRolloutFollower_ExitCodes(t *testing.T) {
	const analyzing, gate, watching = "Progressing Analyzing 0", "Progressing AwaitingPromotion 0", "Watching Watching 2"
	for _, tc := range []struct {
		states  string
		options string
		code    int
		outcome string // empty if the command has no result
	}{
		{watching, "", ExitOK, "done"},
		{strings.Repeat(analyzing+",", 30) + "Progressing Analyzing 1," + watching, "", ExitOK, "done"},
		{analyzing + ",Complete NotVerified 2", "", ExitOK, "done"},
		{analyzing + ",outage,outage," + analyzing + "," + watching, "", ExitOK, "done"},
		{analyzing + "," + gate, "", ExitOK, "paused"},
		{analyzing + ",Progressing Paused 0", "", ExitFailed, "paused"},
		{analyzing + ",Progressing Inconclusive 0", "", ExitFailed, "paused"},
		{analyzing + ",Progressing BothRevisionsFailing 0", "", ExitFailed, "paused"},
		{analyzing + ",RollingBack CrashLoop 0,RolledBack CrashLoop 0", "", ExitFailed, "failed"},
		{analyzing + ",RollingBack Inconclusive 0", "", ExitFailed, "failed"}, // the baseline cannot start
		{analyzing + ",RolledBack Aborted 0", "", ExitFailed, "failed"},
		{analyzing + ",Canceled Aborted 0", "", ExitFailed, "failed"},
		{analyzing + ",replaced", "", ExitFailed, "superseded"},
		{analyzing + ",deleted", "", ExitFailed, ""},
		{analyzing + ",outage", "", ExitUnreachable, ""},
		{analyzing, "wait", ExitFailed, ""},
		{analyzing, "interrupt", ExitFailed, ""},
		{gate + ",Progressing Analyzing 1," + watching, "promote", ExitOK, "done"},
		{gate + ",Progressing AwaitingPromotion 1", "promote", ExitOK, "paused"},
		{"Progressing Paused 0," + analyzing + "," + watching, "resume", ExitOK, "done"},
		{gate + "," + watching + ",Confirming Analyzing 2," + watching + ",Complete Verified 2", "verify", ExitOK, "done"},
		{watching + ",RolledBack ErrorRateRegression 2", "verify", ExitFailed, "failed"},
		{watching + ",Complete BothRevisionsFailing 2", "verify", ExitFailed, "failed"},
		{"Watching NoTraffic 0", "verify", ExitInconclusive, "inconclusive"},
		{watching + ",Complete Inconclusive 2", "verify", ExitInconclusive, "inconclusive"},
	} {
		synctest.Test(t, func(t *testing.T) {
			api := &scriptedRollout{states: strings.Split(tc.states, ","), start: time.Now()}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var stdout, stderr strings.Builder
			env := Env{Stdout: &stdout, Stderr: &stderr}
			flags := followFlags{Verify: tc.options == "verify"}
			if tc.options == "wait" {
				flags.Wait = waitFlag{true, time.Hour}
			} else if tc.options == "interrupt" {
				time.AfterFunc(time.Minute, cancel)
			}
			inv := &invocation{ctx: ctx, env: env, out: newPrinter(env, "json")}
			f := newRolloutFollower(inv, &client{ServiceAPIServiceClient: api}, flags.operation("web", tc.options, 2))
			if tc.options == "promote" {
				f.promotedTo = 50
			}
			first, _ := api.rollout()
			code := reportError(env, f.afterDeploy(&fairleadv1.DeploymentResult{Outcome: "done", Revision: "web-00002", Rollout: first}))

			var result struct{ Outcome string }
			if err := json.Unmarshal([]byte(stdout.String()), &result); (err != nil) != (tc.outcome == "") || code != tc.code || result.Outcome != tc.outcome {
				t.Errorf("%s %s: exit code %d and outcome %q, want %d and %q\n%s", tc.states, tc.options, code, result.Outcome, tc.code, tc.outcome, &stderr)
			}
			if strings.Contains(tc.states, "NoTraffic") && !strings.Contains(stderr.String(), "cannot be verified") {
				t.Errorf("%s %s: the output does not say that nothing was verified:\n%s", tc.states, tc.options, &stderr)
			}
			elapsed := time.Since(api.start)
			if last := time.Duration(len(api.states)-1) * time.Minute; elapsed < last {
				t.Errorf("%s %s: returned after %s, before the last state", tc.states, tc.options, elapsed)
			}
			if lines := strings.Count(stderr.String(), "\n"); lines > 4+int(elapsed/(10*time.Second)) {
				t.Errorf("%s %s: printed %d lines in %s", tc.states, tc.options, lines, elapsed)
			}
		})
	}
}

func TestDeploy_RefusesInvalidStrategy(t *testing.T) {
	p := startFakeServer(t)
	for _, flags := range []string{
		"--canary 50,5", "--canary 5,100", "--canary 0", "--canary 5,,9", "--canary=", "--canary 0.5",
		"--pause-at 5", "--canary 5 --pause-at 6", "--canary 5 --step-duration 0s", "--canary 5 --step-timeout 1s",
		"--canary 5 --min-requests 0", "--canary 5 --on-inconclusive skip", "--canary 5 --slow-start",
		"--canary 5 --no-canary", "--canary 5 --no-traffic", "--canary 5 --handover exclusive",
		"--max-surge 0", "--max-surge 101%", "--max-surge=",
		"--verify --no-wait", "--verify --no-auto-rollback", "--verify --handover exclusive",
	} {
		code, _, stderr := p.run(strings.Fields("deploy web --wait 1ms " + flags + " -- /bin/true")...)
		if uploaded, _ := p.bucket.List(t.Context(), "", ""); code != ExitInvalid || len(uploaded) > 0 {
			t.Fatalf("%s: exit code %d and %d uploads, want %d and none\n%s", flags, code, len(uploaded), ExitInvalid, stderr)
		}
	}
}

func TestDeploy_StrategyFlagsKeepTheStoredStrategy(t *testing.T) {
	p := startFakeServer(t)
	stored := service.Strategy{Canary: []int{10}, MaxSurge: "2"}
	err := p.put(service.KindDesired.Name, "web", service.Desired{
		Service: "web", Generation: 1, Instances: 1, Template: workload.Template{Command: []string{"one"}}, Strategy: stored,
	})
	if err != nil {
		t.Fatal(err)
	}
	for i, tc := range []struct {
		flags string
		want  service.Strategy
	}{
		{"--canary 5%,25% --pause-at 25 --no-auto-rollback", service.Strategy{Canary: []int{5, 25}, PauseAt: []int{25}, AutoRollback: new(false)}},
		{"--pause-at 10", service.Strategy{PauseAt: []int{10}}},
		{"--no-canary", service.Strategy{Immediate: true}},
		{"", service.Strategy{}},
	} {
		code, _, stderr := p.run(strings.Fields(fmt.Sprintf("deploy web --no-wait --env V=%d %s", i, tc.flags))...)
		var d service.Desired
		if err := p.read(service.KindDesired.Name, "web", &d); err != nil || code != ExitOK {
			t.Fatalf("%s: exit code %d, error %v\n%s", tc.flags, code, err, stderr)
		}
		if !d.Strategy.Equal(stored) || !d.StrategyOverride.Equal(tc.want) {
			t.Errorf("%s: strategy %+v with override %+v, want %+v with %+v", tc.flags, d.Strategy, d.StrategyOverride, stored, tc.want)
		}
	}
}

func TestPause_SaysThatAConfirmationContinues(t *testing.T) {
	var stdout strings.Builder
	inv := &invocation{out: newPrinter(Env{Stdout: &stdout}, "table")}
	result := &fairleadv1.DeploymentResult{Rollout: &fairleadv1.Rollout{Revision: "web-00002", Phase: string(service.PhaseConfirming)}}
	err := printOperationSuccess(inv, nil, operation{service: "web", verb: "pause"}, result)
	if err != nil || !strings.Contains(stdout.String(), "rollback of web-00002") {
		t.Errorf("error %v, output %q", err, &stdout)
	}
}

func TestComparisonText_CountsUnansweredRequestsAsErrors(t *testing.T) {
	hanging := &fairleadv1.RevisionSample{Requests: 300, Errors: 3, Unfinished: 291}
	got := comparisonText(&fairleadv1.Rollout{RevisionSample: hanging, BaselineSample: &fairleadv1.RevisionSample{Requests: 100}})
	if want := "new/old: requests 300/100, errors 98% (291 unanswered)/0%"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
