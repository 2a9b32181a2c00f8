package cli

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	jobPollInterval = 200 * time.Millisecond
	// maxJobOutage is how long a job command keeps trying to reach an API that has become unavailable.
	maxJobOutage = 10 * time.Minute
)

type jobRunCmd struct {
	jobName
	Wait        waitFlag       `xor:"wait" help:"Show the run's progress until it finishes, as by default. A duration after the flag limits the wait."`
	NoWait      bool           `xor:"wait" help:"Return without waiting for the run."`
	Tasks       *int32         `placeholder:"N" help:"Number of tasks, for this run only."`
	Parallelism int32          `placeholder:"N" help:"Maximum number of tasks that run at once, for this run only."`
	TaskTimeout *time.Duration `placeholder:"DURATION" help:"Time limit of each attempt, for this run only."`

	Env       []string `sep:"none" placeholder:"K=V" help:"Set an environment variable, for this run only. May be repeated."`
	RequestID string   `name:"request-id" placeholder:"ID" help:"If a run in the job's history was started with this ID, use it instead of starting another."`
}

func (cmd *jobRunCmd) request() (*fairleadv1.RunJobRequest, error) {
	req := &fairleadv1.RunJobRequest{
		Job: cmd.Name, RequestId: cmp.Or(cmd.RequestID, rand.Text()), Parallelism: cmd.Parallelism, Env: map[string]string{},
	}
	setIfGiven(&req.Tasks, cmd.Tasks)
	if cmd.TaskTimeout != nil {
		req.TaskTimeout = durationpb.New(*cmd.TaskTimeout)
	}
	for _, setting := range cmd.Env {
		name, value, ok := strings.Cut(setting, "=")
		if !ok {
			return nil, naming.Invalidf("use NAME=VALUE; a run cannot remove the job's variables", "invalid --env value %q", setting)
		}
		req.Env[name] = value
	}
	return req, checkTaskFlags(cmd.Tasks, cmd.TaskTimeout)
}

func (cmd *jobRunCmd) Run(c *invocation, cl *client) error {
	req, err := cmd.request()
	if err != nil {
		return err
	}
	var run *fairleadv1.Run
	err = c.pollJobAPI("any run that was created", cmd.Name, func() (bool, error) {
		resp, err := cl.jobs.RunJob(c.ctx, req) // the request ID makes a repeat safe
		if err == nil {
			run = resp.GetRun()
		}
		return true, err
	})
	if err != nil {
		return err
	}
	name := run.GetName()
	if cmd.NoWait {
		redactEnv(run.GetSpec().GetTemplate())
		return printMessage(c.out, run, func(*fairleadv1.Run) {
			c.out.line("run %s created; to see its progress: fairlead status %s", name, name)
		})
	}
	progress := &runProgress{progressPrinter: c.newProgressPrinter()}
	progress.out.line("run %s created", name)
	run, err = c.awaitRun(cl, name, cmd.Wait.limit, progress.update)
	if progress.clearLine(); err != nil {
		return err
	}
	return reportRun(c, run)
}

// reportRun prints a finished run, and returns an exitError unless it succeeded.
func reportRun(inv *invocation, run *fairleadv1.Run) error {
	redactEnv(run.GetSpec().GetTemplate())
	err := printMessage(inv.out, run, func(*fairleadv1.Run) { inv.out.line("%s", runSummary(run)) })
	if err != nil || run.GetState() == fairleadv1.RunState_RUN_STATE_SUCCEEDED {
		return err
	}
	sanitizeFields(run)
	stderr := &printer{Writer: inv.env.Stderr}
	printMessages(stderr, "", run.GetConditions())
	printTasks(stderr, run)
	return exitError{ExitFailed}
}

// awaitRun waits until a run is finished, and passes each earlier state to observe. A positive limit ends
// the wait with [errcode.Timeout].
func (inv *invocation) awaitRun(
	cl *client, name string, limit time.Duration, observe func(*fairleadv1.Run),
) (run *fairleadv1.Run, _ error) {
	start := time.Now()
	err := inv.pollJobAPI("the run", name, func() (bool, error) {
		resp, err := cl.jobs.GetRun(inv.ctx, &fairleadv1.GetRunRequest{Run: name})
		if err == nil {
			if run = resp.GetRun(); !isFinished(run) {
				observe(run)
			}
		}
		if limit > 0 && time.Since(start) > limit {
			return true, nil
		}
		return isFinished(run), err
	})
	if err == nil && !isFinished(run) {
		return nil, errcode.New(errcode.Timeout, "it continues in the background; run `fairlead status "+name+"`",
			"run %s did not finish within %s", name, shortDuration(limit))
	}
	if errors.Is(err, errcode.NotFound) { // ExitInvalid would wrongly imply that nothing changed
		return nil, fmt.Errorf("the result of run %s is unknown: its job was deleted, or it has left the history", name)
	}
	return run, err
}

func isFinished(run *fairleadv1.Run) bool {
	return run.GetState() >= fairleadv1.RunState_RUN_STATE_SUCCEEDED
}

// pollJobAPI is like poll, for work whose state `fairlead status NAME` shows.
func (inv *invocation) pollJobAPI(activity, name string, call func() (done bool, _ error)) error {
	return inv.poll(activity, "fairlead status "+name, call)
}

// poll repeats call until it is done or fails, and outlasts an unavailable API. activity describes the work on the
// server, and status is the command that shows its state.
func (inv *invocation) poll(activity, status string, call func() (done bool, _ error)) error {
	var lostAt time.Time
	for {
		done, err := call()
		switch {
		case err == nil && done:
			return nil
		case inv.ctx.Err() != nil:
			return fmt.Errorf("interrupted; %s continues in the background (see `%s`)", activity, status)
		case err == nil:
			lostAt = time.Time{}
		case !isRetryable(err):
			return apiError(err)
		case lostAt.IsZero():
			lostAt = time.Now()
			if isTerminal(inv.env.Stderr) {
				writeControl(inv.env.Stderr, "\r\x1b[K") // erases a progress bar
			}
			fmt.Fprintln(inv.env.Stderr, "lost connection to the API; reconnecting")
		case time.Since(lostAt) > maxJobOutage:
			return &unreachableError{fmt.Errorf("cannot reconnect to the API within %s; %s continues when the control plane is back: %w",
				shortDuration(maxJobOutage), activity, err)}
		}
		retry.Sleep(inv.ctx, jobPollInterval)
	}
}

// runProgress shows an unfinished run: as a bar on a terminal, and otherwise as occasional lines.
type runProgress struct {
	*progressPrinter
	last      string
	printedAt time.Time
}

func (p *runProgress) update(run *fairleadv1.Run) {
	const barWidth, lineInterval = 24, 2 * time.Second
	sanitizeFields(run)
	for _, c := range run.GetConditions() {
		if !p.shown[c.GetReason()] && run.GetState() != fairleadv1.RunState_RUN_STATE_STOPPING { // the result repeats those
			p.shown[c.GetReason()] = true
			p.clearLine()
			p.out.line("%s", c.GetMessage())
		}
	}
	switch text := taskCountsText(run); {
	case p.out.terminal:
		counts := run.GetCounts()
		filled := barWidth * int(counts.GetSucceeded()+counts.GetFailed()) / max(int(totalTasks(run)), 1)
		p.clearLine()
		// Wrapping is turned off, because a wrapped line could not be erased.
		writeControl(p.out.Writer, "\x1b[?7l")
		fmt.Fprintf(p.out, "[%-*s] %s", barWidth, strings.Repeat("=", filled), text)
		writeControl(p.out.Writer, "\x1b[?7h")
		p.lineOpen = true
	case text != p.last && time.Since(p.printedAt) >= lineInterval:
		p.last, p.printedAt = text, time.Now()
		p.out.line("%s", text)
	}
}
