package cli

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/alecthomas/kong"
	"github.com/google/go-cmp/cmp"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

func TestJobDeployFlags_ChangeOnlyWhatIsGiven(t *testing.T) {
	base := &fairleadv1.Job{Spec: &fairleadv1.JobSpec{
		Template: &fairleadv1.Template{Command: []string{"sh"}, Env: map[string]string{"A": "1"}},
		Tasks:    5, MaxRetries: new(int32(2)),
		Schedule: &fairleadv1.JobSchedule{Cron: "@daily", TimeZone: "Asia/Tokyo", Suspended: true},
	}}
	type changes = map[string]string // nil if the flags are invalid
	for flags, want := range map[string]changes{
		"":                                    {},
		"--max-retries 0 --parallelism 2":     {"max retries": "0", "parallelism": "2"},
		"--task-timeout 1s --grace-period 2s": {"task timeout": "1s", "grace period": "2s"},
		"--env A- --label a=b -- true":        {"env A": "", "label a": "b", "command": "true"},
		"--schedule @hourly --catch-up none":  {"schedule": "@hourly", "catch-up": "none"},
		"--queue per-run --overlap allow":     {"queue mode": "per-run", "overlap": "allow"},
		"--schedule=":                         {"schedule": "", "time zone": "", "overlap": "", "catch-up": "", "suspended": ""},
		"--schedule= --time-zone UTC":         nil,
		"--tasks 0":                           nil,
		"--task-timeout 0s":                   nil,
		"--history-limit 0":                   nil,
		"--queue mail":                        nil,
		"--image web --port 80":               nil,
	} {
		var opts commands
		var spec *fairleadv1.JobSpec
		args := strings.Fields("job deploy report " + flags)
		_, err := kong.Must(&opts, onlyNamedCommand(args)).Parse(args)
		if err == nil {
			err = opts.Job.Deploy.checkFlags(&invocation{env: Env{Args: args}})
		}
		if err == nil {
			spec, _, err = opts.Job.Deploy.buildSpec(base.GetSpec(), "")
		}
		var got changes
		if err == nil {
			got = changes{}
			for _, d := range manifest.DiffJob(base, &fairleadv1.DeployJobRequest{Spec: spec}, true) {
				got[d.Field] = d.Desired
			}
		}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("%s: %v\n%s", flags, err, d)
		}
	}
}

// scriptedJobs loses the reply to the first RunJob, and is unavailable for a while after the second.
type scriptedJobs struct {
	fairleadv1connect.JobAPIServiceClient
	outage     time.Duration
	result     fairleadv1.RunState
	requestIDs []string
	createdAt  time.Time
}

var errConnectionLost = connect.NewError(connect.CodeUnavailable, errors.New("connection lost"))

func (s *scriptedJobs) RunJob(_ context.Context, req *fairleadv1.RunJobRequest) (*fairleadv1.RunJobResponse, error) {
	if s.requestIDs = append(s.requestIDs, req.GetRequestId()); len(s.requestIDs) == 1 {
		return nil, errConnectionLost
	}
	s.createdAt = time.Now()
	return &fairleadv1.RunJobResponse{Run: &fairleadv1.Run{Name: "report-1"}}, nil
}

func (s *scriptedJobs) GetRun(context.Context, *fairleadv1.GetRunRequest) (*fairleadv1.GetRunResponse, error) {
	run := &fairleadv1.Run{
		Name: "report-1", State: s.result, Counts: &fairleadv1.TaskCounts{Succeeded: 1, Failed: 1},
		Tasks: []*fairleadv1.RunTask{{Index: 7, State: "failed", LastError: "exit status 3: \x1b[2J"}},
	}
	switch elapsed := time.Since(s.createdAt); {
	case elapsed < time.Second:
		run.State = fairleadv1.RunState_RUN_STATE_RUNNING
	case elapsed < s.outage:
		return nil, errConnectionLost
	}
	return &fairleadv1.GetRunResponse{Run: run}, nil
}

func TestJobRun_Wait(t *testing.T) {
	for name, c := range map[string]struct {
		jobs     scriptedJobs
		terminal bool
		code     int
		want     string
	}{
		"short outage": {scriptedJobs{outage: time.Minute, result: fairleadv1.RunState_RUN_STATE_SUCCEEDED}, false, ExitOK, "1/2"},
		"long outage":  {scriptedJobs{outage: 2 * maxJobOutage}, false, ExitUnreachable, "continues"},
		"failed":       {scriptedJobs{result: fairleadv1.RunState_RUN_STATE_FAILED}, false, ExitFailed, "logs report-1 --task 7"},
		"cancelled":    {scriptedJobs{result: fairleadv1.RunState_RUN_STATE_CANCELLED}, true, ExitFailed, "[====="},
		"interrupted":  {scriptedJobs{result: fairleadv1.RunState_RUN_STATE_RUNNING}, false, ExitFailed, "status report-1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, interrupt := context.WithTimeout(t.Context(), 3*maxJobOutage)
			defer interrupt()
			var out strings.Builder
			inv := &invocation{ctx: ctx, env: Env{Stderr: &out}, out: &printer{Writer: &out, format: "table", terminal: c.terminal}}
			code := reportError(inv.env, (&jobRunCmd{Wait: waitFlag{set: true}}).Run(inv, &client{jobs: &c.jobs}))
			if code != c.code || !strings.Contains(out.String(), c.want) || strings.Contains(out.String(), "\x1b[2J") {
				t.Errorf("%s: exit code %d, want %d and %q:\n%q", name, code, c.code, c.want, &out)
			}
			if ids := c.jobs.requestIDs; len(ids) != 2 || ids[0] == "" || ids[0] != ids[1] {
				t.Errorf("%s: request IDs = %q, want the same one twice", name, ids)
			}
		})
	}
}
