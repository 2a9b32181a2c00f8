package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	neturl "net/url"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

type waitFlags struct {
	Wait   waitFlag `xor:"wait" help:"Wait for the operation to finish, as by default. A duration after the flag limits the wait. Default: 2m, or longer if the service's ready timeout requires it, not counting a release command or the wait for dependencies."`
	NoWait bool     `xor:"wait" help:"Return without waiting for the operation to finish."`
}

// operation identifies a submitted change that a command waits for.
type operation struct {
	// rollingBack is the revision whose rollback a retry may complete. The retry then succeeds, although that release has failed.
	rollingBack string

	service    string
	generation int32  // the service generation that the change created
	verb       string // the command's name
	tag        string // if set, print the URL of the revision with this tag
	wait       waitFlags
	follow     bool // follow the rollout that continues after the deploy
	move       bool // the rollout is a move between sources
	verify     bool // follow it until the rollback window ends
	hasOutput  bool // it runs a release command
	brief      bool // it is one of many, so omit the steps that succeed, and how to reach the service
}

// sagaKind returns the kind of saga to wait for, such as "scale". An empty result means all the work for
// op's generation, as for a deploy.
func (op operation) sagaKind() string {
	switch op.verb {
	case "scale", "restart", "traffic", "pause", "resume", "abort":
		return op.verb
	}
	return ""
}

// waitFor prints an operation's progress until it finishes or --wait expires, reconnecting to the API
// as needed.
func (inv *invocation) waitFor(cl *client, op operation) error {
	if op.wait.NoWait {
		if op.verb == "deploy" {
			warnOfListeners(inv, cl, op.service)
		}
		return printAccepted(inv.out, op)
	}
	follower := newRolloutFollower(inv, cl, op) // the default timeout does not apply to it
	p, template := inv.newProgressPrinter(), requestedTemplate(inv, cl, op.service)
	if op.brief {
		p.briefName = op.service
	}
	mayRelease := op.sagaKind() == "" && op.verb != "delete" || op.verb == "traffic"
	op.hasOutput = mayRelease && len(template.GetReleaseCommand()) > 0
	asked, isDefault := op, op.wait.Wait.limit == 0
	if isDefault {
		op.wait.Wait.limit = defaultWait(template)
	}
	ctx, cancel := context.WithCancel(inv.ctx)
	defer cancel()
	clock := &waitClock{timer: time.AfterFunc(op.wait.Wait.limit, cancel), limit: op.wait.Wait.limit}
	defer clock.timer.Stop()
	if isDefault {
		p.clock = clock
	}
	var connErr error
	warned := false
	for ctx.Err() == nil {
		result, err := inv.watch(ctx, cl, op, p)
		if result != nil {
			if changedNoInstance := op.verb == "deploy" && !p.sawStep; changedNoInstance && result.GetOutcome() == "done" {
				if err := inv.awaitServing(cl, asked); err != nil {
					return err
				}
			}
			follower.cl = cl
			return follower.afterDeploy(result)
		}
		if ctx.Err() != nil || connect.CodeOf(err) == connect.CodeDeadlineExceeded {
			break // the server may reach the deadline first
		}
		if !isRetryable(err) {
			return apiError(err)
		}
		if !warned {
			warned = true
			p.clearLine()
			p.stderr.line("lost connection to the API; reconnecting")
		}
		connErr = err
		clock.hold(false)
		retry.Sleep(ctx, reconnectDelay)
		if cl = inv.reconnect(ctx); cl != nil {
			connErr = nil
			defer cl.close()
		}
	}
	p.clearLine()
	if inv.ctx.Err() != nil {
		return fmt.Errorf("interrupted; the %s operation continues in the background (see `fairlead status %s`)", op.verb, op.service)
	}
	if connErr != nil {
		return &unreachableError{fmt.Errorf("cannot reconnect to the API within %s, so the result of the %s operation is unknown: %w",
			op.wait.Wait.limit, op.verb, connErr)}
	}
	return waitTimeoutError(op, p.currentStep, instanceTrouble(inv, cl, op.service))
}

// openEndedSteps may take long, and have limits of their own. They do not count toward the default --wait.
var openEndedSteps = []string{service.StepDepends, service.StepRelease, service.StepSmokeTest}

// waitClock ends a wait when its timer fires.
type waitClock struct {
	timer *time.Timer
	limit time.Duration
	held  bool
}

// hold stops the clock, or starts it again from zero. c may be nil.
func (c *waitClock) hold(held bool) {
	if c == nil || c.held == held {
		return
	}
	if c.held = held; held {
		c.timer.Stop()
	} else {
		c.timer.Reset(c.limit)
	}
}

// requestedTemplate returns the template of a service's desired state, or nil. The watch reports any lasting error.
func requestedTemplate(inv *invocation, cl *client, name string) *fairleadv1.Template {
	ctx, cancel := context.WithTimeout(inv.ctx, 5*time.Second)
	defer cancel()
	resp, _ := cl.GetService(ctx, &fairleadv1.GetServiceRequest{Service: name})
	return resp.GetService().GetTemplate()
}

// defaultWait returns how long to wait for an operation if --wait is not given. t may be nil.
func defaultWait(t *fairleadv1.Template) time.Duration {
	const minWait = 2 * time.Minute
	if t == nil {
		return minWait
	}
	// An instance that is not ready in time is tried once more, on another host.
	return max(minWait, 2*readyTimeout(t)+30*time.Second)
}

// printAccepted confirms an operation submitted with --no-wait.
func printAccepted(p *printer, op operation) error {
	value := struct {
		Service    string `json:"service"`
		Generation int32  `json:"generation"`
	}{op.service, op.generation}
	return p.printValueOrLine(value, "generation %d of %s submitted; run `fairlead status %[2]s` to see its progress", op.generation, op.service)
}

// waitTimeoutError returns the error for an operation that is still running when --wait expires.
func waitTimeoutError(op operation, step, trouble string) error {
	step = formatIfSet(", at step %s", step)
	hint := fmt.Sprintf("check progress with `fairlead status %s` or `fairlead events %s`", op.service, op.service)
	if op.verb != "abort" && op.verb != "delete" {
		hint += fmt.Sprintf("; cancel with `fairlead abort %s`", op.service)
	}
	return errcode.New(errcode.Timeout, hint+"; use --wait to wait longer",
		"still in progress after %s%s: the %s operation on %s continues in the background%s",
		shortDuration(op.wait.Wait.limit), step, op.verb, op.service, formatIfSet("; %s", trouble))
}

// instanceTrouble says why one of a service's instances is not live, or returns "" if its host has given no reason.
func instanceTrouble(inv *invocation, cl *client, name string) string {
	ctx, cancel := context.WithTimeout(inv.ctx, 5*time.Second)
	defer cancel()
	status, _ := cl.GetStatus(ctx, &fairleadv1.GetStatusRequest{Service: name}) // the timeout is reported anyway
	for _, i := range status.GetInstances() {
		if i.GetState() != string(fleet.InstanceLive) && i.GetDetail() != "" {
			return sanitize(fmt.Sprintf("instance %s on host %s is not live: %s", i.GetSlot(), i.GetHost(), i.GetDetail()))
		}
	}
	return ""
}

// reconnect dials until it succeeds. It returns nil if ctx is done first.
func (inv *invocation) reconnect(ctx context.Context) *client {
	for ctx.Err() == nil {
		if cl, err := inv.dial(); err == nil {
			return cl
		}
		retry.Sleep(ctx, reconnectDelay)
	}
	return nil
}

// reconnectDelay separates attempts to reach an unavailable API.
const reconnectDelay = 200 * time.Millisecond

// watch streams progress over one connection and returns the operation's result.
func (inv *invocation) watch(ctx context.Context, cl *client, op operation, p *progressPrinter) (*fairleadv1.DeploymentResult, error) {
	if op.hasOutput { // only the leader can read it
		var call connect.CallInfo
		ctx, call = connect.NewClientContext(ctx)
		call.RequestHeader().Set(rpcauth.LeaderRequiredHeader, "true")
	}
	s, err := cl.WatchDeployment(ctx, &fairleadv1.WatchDeploymentRequest{Service: op.service, Generation: op.generation, Kind: op.sagaKind()})
	if err != nil {
		return nil, err
	}
	defer s.Close()
	received := 0 // each stream sends the output from its first line
	for s.Receive() {
		for _, line := range s.Msg().GetOutput() {
			if received++; received > p.outputLines {
				p.printOutput(line)
			}
		}
		for _, step := range s.Msg().GetSteps() {
			p.printStep(step)
		}
		if result := s.Msg().GetResult(); result != nil {
			p.clearLine()
			return result, nil
		}
	}
	if err := s.Err(); err != nil {
		return nil, err
	}
	// A server that is shutting down closes the stream without a result.
	return nil, &unreachableError{errors.New("the API server closed the stream")}
}

// progressPrinter prints a line for each finished step. On a terminal, it also shows the running step on a
// line that is updated in place.
type progressPrinter struct {
	out         *printer
	stderr      *printer
	shown       map[string]bool // keyed by attempt/step/state
	sawStep     bool
	lineOpen    bool       // the last line is temporary and must be cleared
	currentStep string     // the running step and its message
	outputLines int        // of the release command, printed so far
	briefName   string     // the service, if the operation is brief
	clock       *waitClock // if set, it is held during openEndedSteps
}

func (inv *invocation) newProgressPrinter() *progressPrinter {
	p := &progressPrinter{out: inv.out, stderr: &printer{Writer: inv.env.Stderr}, shown: map[string]bool{}}
	if !inv.out.isTable() { // keep stdout machine-readable
		p.out = p.stderr
	}
	return p
}

// printStep prints a rollout step's status, unless it was already printed.
func (p *progressPrinter) printStep(s *fairleadv1.StepProgress) {
	sanitizeFields(s)
	p.sawStep = true
	key := fmt.Sprintf("%d/%s/%s", s.GetAttempt(), s.GetStep(), s.GetState())
	if s.GetState() == "running" || s.GetState() == "waiting" || s.GetState() == "pending" {
		p.currentStep = strings.TrimSuffix(s.GetStep()+" ("+s.GetText()+")", " ()")
	}
	openEnded := slices.Contains(openEndedSteps, s.GetStep())
	p.clock.hold(openEnded && s.GetState() == "running" || s.GetState() == "pending")
	if s.GetState() == "pending" { // it waits for Kubernetes, whose reasons can change
		key += s.GetText()
	}
	if s.GetState() == "running" {
		if key += s.GetText(); openEnded && s.GetText() != "" && !p.shown[key] { // say why nothing happens, also in a CI log
			p.shown[key] = true
			p.clearLine()
			p.out.line("%-10s %s  %s", cmp.Or(p.briefName, s.GetStep()), p.out.colorize(faint, ".."), s.GetText())
		} else if p.out.terminal {
			p.clearLine()
			fmt.Fprintf(p.out, "%-10s %s  %s", cmp.Or(p.briefName, s.GetStep()), p.out.colorize(faint, ".."), s.GetText())
			p.lineOpen = true
		}
		return
	}
	isRoutine := s.GetState() == "done" && !s.GetNoteworthy()
	if p.shown[key] || p.briefName != "" && isRoutine {
		return
	}
	p.shown[key] = true
	p.clearLine()
	state, text := p.out.colorize(green, "ok"), s.GetText()
	switch s.GetState() {
	case "done":
	case "failed":
		state, text = p.out.colorize(red, "failed"), "" // printFailure prints the reason
	default:
		state = p.out.colorize(red, s.GetState()) // such as paused or interrupted
	}
	took := ""
	if s.GetDuration() != nil {
		took = "  " + formatDuration(s.GetDuration().AsDuration())
	}
	p.out.line("%s", strings.TrimRight(fmt.Sprintf("%-10s %s%s  %s", s.GetStep(), state, took, text), " "))
}

// printOutput prints a line of the release command's output.
func (p *progressPrinter) printOutput(line string) {
	p.clearLine()
	p.out.line("  | %s", sanitize(line))
	p.outputLines++
}

// clearLine erases the temporary line that shows the running step.
func (p *progressPrinter) clearLine() {
	if p.lineOpen {
		writeControl(p.out.Writer, "\r\x1b[K")
		p.lineOpen = false
	}
}

// reportResult prints an operation's result and returns an exitError if it did not succeed.
func (inv *invocation) reportResult(cl *client, op operation, result *fairleadv1.DeploymentResult) error {
	if !inv.out.isTable() {
		if err := inv.out.printProto(result); err != nil {
			return err
		}
	}
	sanitizeFields(result)
	switch {
	case result.GetOutcome() == "done":
		return printOperationSuccess(inv, cl, op, result)
	case result.GetOutcome() == "deleted" && op.verb == "delete":
		if inv.out.isTable() {
			inv.out.line("%s deleted", op.service)
		}
		return nil
	}
	printFailure(inv, op, result)
	return exitError{ExitFailed}
}

func printOperationSuccess(inv *invocation, cl *client, op operation, result *fairleadv1.DeploymentResult) error {
	if !inv.out.isTable() {
		return nil
	}
	r := result.GetRollout()
	if op.verb == "pause" && result.GetReason() == "" && phaseOf(r) == service.PhaseProgressing {
		inv.out.line("%s is paused with %s at %d%%; a regression still rolls it back; to resume: fairlead rollout resume %[1]s",
			op.service, r.GetRevision(), r.GetPercent())
		return nil
	}
	if op.verb == "pause" && result.GetReason() == "" && isActive(r) {
		inv.out.line("%s is paused for later changes; a pause does not stop the regression check or a rollback of %s; to resume: fairlead rollout resume %[1]s",
			op.service, r.GetRevision())
		return nil
	}
	if op.verb == "pause" {
		inv.out.line("%s is paused: %s", op.service, cmp.Or(result.GetReason(), "no rollout is in progress; to resume: fairlead rollout resume "+op.service))
		return nil
	}
	if op.verb == "abort" {
		inv.out.line("abort of %s completed", op.service)
	}
	if phaseOf(r) == service.PhaseProgressing && op.verb != "rollback" { // a rollback's cancellation is recorded a moment later
		inv.out.line("The rollout of %s continues. To follow it: fairlead rollout status %s", r.GetRevision(), op.service)
	}
	inv.out.line("%s", result.GetServing())
	if op.verb == "deploy" {
		inv.printURL(cl, op, result)
	}
	printIfSet(inv.out, "%s", result.GetHint())
	return nil
}

// reportUnchanged prints the result of a deploy that changed nothing. It follows the rollout of an
// earlier deploy if that is unfinished, so that repeating a command gives the same result.
func (inv *invocation) reportUnchanged(cl *client, op operation, resp *fairleadv1.DeployResponse) error {
	if op.follow && !op.wait.NoWait {
		r, err := getRollout(inv.ctx, cl, op)
		if err != nil {
			return apiError(err)
		}
		if isActive(r) && phaseOf(r) != service.PhaseWatching || op.verify && (isActive(r) || phaseOf(r) == service.PhaseComplete) {
			return newRolloutFollower(inv, cl, op).follow(&fairleadv1.DeploymentResult{Rollout: r})
		}
	}
	if err := inv.awaitServing(cl, op); err != nil {
		return err
	}
	if !inv.out.isTable() {
		return inv.out.printProto(&fairleadv1.DeploymentResult{Outcome: "done", Reason: resp.GetMessage(), Url: resp.GetUrl(), Access: resp.GetAccess()})
	}
	inv.printURL(cl, op, resp)
	return nil
}

// printURL prints the service's URL and a curl command that works even if NAME.localhost does not
// resolve. For a service that is not public, it prints the reason instead.
func (inv *invocation) printURL(cl *client, op operation, s serviceAccess) {
	defer warnOfListeners(inv, cl, op.service)
	if op.brief || s.GetAccess().GetReason() == string(exposure.ReasonPool) {
		return
	}
	url := s.GetUrl()
	if url == "" {
		inv.out.line("%s", s.GetAccess().GetMessage())
		return
	}
	secure := strings.HasPrefix(url, "https:")
	if secure && op.tag == "" {
		inv.out.line("%s", url)
		return
	}
	if pending := pendingURL(inv, cl, op.service); pending != "" && op.tag == "" {
		inv.out.line("%s (once its certificate is issued; see `fairlead status %s`)", pending, op.service)
		return
	}
	gateway := ""
	// The deploy has succeeded, so a failed lookup is not an error.
	if info, err := cl.admin.GetInfo(inv.ctx, &fairleadv1.GetInfoRequest{}); err == nil {
		gateway = info.GetGatewayUrl()
	}
	host, prefix := naming.LocalHost(op.service), ""
	if op.tag != "" {
		prefix = op.tag + naming.TagSeparator
	}
	if isRemoteURL(gateway) {
		printRemoteCommand(inv, s.GetAccess(), prefix, gateway)
		return
	}
	if public, _, _ := strings.Cut(s.GetAccess().GetDetails()["public"], ","); op.tag != "" && public != "" {
		defer inv.out.line("The tag is as public as the service, at http://%s%s", prefix, strings.Replace(public, "*", "www", 1))
	}
	if !secure { // the service's certificate may not cover the tag
		inv.out.line("%s", strings.Replace(url, host, prefix+host, 1))
	}
	if gateway != "" {
		inv.out.line("curl -H 'Host: %s' %s", prefix+host, gateway)
	}
}

// printRemoteCommand prints a curl command for a gateway that does not serve NAME.localhost to this client, or else
// why there is none. prefix selects a tag.
func printRemoteCommand(inv *invocation, access *fairleadv1.Condition, prefix, gateway string) {
	first, _, _ := strings.Cut(access.GetDetails()["public"], ",")
	if first == "" {
		inv.out.line("%s", access.GetMessage())
		return
	}
	host, path := naming.CutPath(strings.Replace(first, "*", "www", 1))
	inv.out.line("curl -H 'Host: %s' %s%s", prefix+host, gateway, strings.TrimPrefix(path, "/"))
}

// pendingURL returns the URL that the service has once gateways have obtained a certificate for it, or "".
func pendingURL(inv *invocation, cl *client, name string) string {
	status, _ := cl.GetStatus(inv.ctx, &fairleadv1.GetStatusRequest{Service: name, OmitInstances: true}) // the deploy has succeeded
	for _, c := range status.GetCertificates() {
		if url := c.GetDetails()["url"]; url != "" {
			return sanitize(url)
		}
	}
	return ""
}

// isRemoteURL reports whether text is a URL whose host is not a loopback address.
func isRemoteURL(text string) bool {
	u, err := neturl.Parse(text)
	return err == nil && u.Host != "" && !naming.IsLocalHost(u.Hostname()) && !net.ParseIP(u.Hostname()).IsLoopback()
}

// printFailure explains a failed operation on standard error.
func printFailure(inv *invocation, op operation, result *fairleadv1.DeploymentResult) {
	err := &printer{Writer: inv.env.Stderr}
	subject := op.verb + " of " + op.service + formatIfSet(" (%s)", result.GetRevision())
	switch {
	case result.GetOutcome() == "deleted":
		err.line("%s was cancelled: the service was deleted", subject)
	case result.GetOutcome() == "superseded":
		err.line("%s was %s", subject, result.GetReason())
	case result.GetStep() != "":
		err.line("%s failed at step %s: %s", subject, result.GetStep(), result.GetReason())
	default:
		err.line("%s failed: %s", subject, result.GetReason())
	}
	printIfSet(err, "Last output:\n  | %s", strings.Join(result.GetLastLines(), "\n  | "))
	printIfSet(err, "%s", result.GetServing())
	switch {
	case result.GetRetryAt() != nil:
		err.line("Next retry: %s", formatTime(result.GetRetryAt()))
		if op.verb == "deploy" {
			err.line("It goes live if a retry succeeds. To give up: fairlead abort %s", op.service)
		}
	case result.GetOutcome() == "failed" && result.GetHint() == "":
		err.line("The operation will not be retried automatically.")
	}
	printIfSet(err, "%s", result.GetHint())
}

// warnOfListeners warns if a workload that is not public can be reached directly, if it redirects
// clients to HTTPS that no gateway serves, or if a route can no longer use it.
func warnOfListeners(inv *invocation, cl *client, name string) {
	status, err := cl.GetStatus(inv.ctx, &fairleadv1.GetStatusRequest{Service: name, OmitInstances: true})
	if err != nil {
		return // the deploy has succeeded
	}
	for _, a := range status.GetNotes() {
		if r := a.GetReason(); r == service.ReasonListensOnAllAddresses || r == service.ReasonRedirectsToHTTPS || r == workloadpb.ReasonRouteBroken {
			fmt.Fprintln(inv.env.Stderr, "warning:", sanitize(a.GetMessage()))
		}
	}
}
