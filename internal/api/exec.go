package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"github.com/oklog/ulid/v2"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	maxExecsPerUser  = 32
	reasonNoInstance = "NoRunningInstance"
)

// defaultShell is the command of a session that names none.
var defaultShell = []string{"/bin/sh", "-c", "command -v bash >/dev/null && exec bash || exec /bin/sh"}

type execAPI struct{ *deps }

type execStream = connect.BidiStream[pb.ExecRequest, pb.ExecResponse]

// execWorkload is a service, pool or job in which to run a command.
type execWorkload struct {
	main      service.Revision   // has the settings of a new instance; it may not be stored
	revisions []service.Revision // including unfinished runs
	cluster   *service.ClusterState
	stopped   bool
}

// execPlan is where and how a command runs.
type execPlan struct {
	host     string
	template workload.Template
	object   string // for the audit record
	start    *pb.SessionStart
	notice   string
}

// Exec runs a command in one of a workload's instances, or in a new one.
func (a *execAPI) Exec(ctx context.Context, stream *execStream) error {
	req, err := stream.Receive()
	if err != nil {
		return err
	}
	if err := cmp.Or(naming.CheckServiceName(req.GetService()), checkExecCommand(req.GetCommand())); err != nil {
		return err
	}
	user := identity.PeerFromContext(ctx).ID
	defer a.execs.add(user, -1)
	if a.execs.add(user, 1) > maxExecsPerUser {
		return errcode.New(errcode.Exhausted, "end some of them", "you are already running %d commands", maxExecsPerUser).
			WithReason("TooManyCommands")
	}
	w, err := a.workload(ctx, req.GetService())
	if err != nil {
		return err
	}
	makePlan := a.planExec
	if req.GetCommand().GetNewInstance() {
		makePlan = a.planRun
	}
	plan, err := makePlan(ctx, w, req.GetCommand())
	if err != nil {
		return err
	}
	if err := a.checkExecAttachments(ctx, req.GetService(), plan.template); err != nil {
		return err
	}
	a.auditWithoutSecrets(ctx, req, plan.template)
	a.auditStart(ctx, plan.object)
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	go func() { abort(a.awaitDetachment(ctx, req.GetService(), plan.template)) }()
	session, err := a.Sessions.OpenSession(ctx, plan.host, plan.start)
	if err != nil {
		return err
	}
	go func() {
		if err := passInput(stream, req.GetInput(), session); err != nil {
			abort(err)
		}
	}()
	if plan.notice != "" {
		err = stream.Send(&pb.ExecResponse{Output: &pb.SessionOutput{Notice: plan.notice}})
	}
	for err == nil {
		var out *pb.SessionOutput
		if out, err = session.Recv(); err == nil {
			err = stream.Send(&pb.ExecResponse{Output: out})
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// passInput passes in, and then the client's further messages, to the session. It returns the client's errors.
func passInput(stream *execStream, in *pb.SessionInput, session *hostrpc.Session) error {
	for in == nil || session.Send(in) == nil {
		m, err := stream.Receive()
		if errors.Is(err, io.EOF) {
			return errcode.New(errcode.Invalid, "end the input with a message instead", "the client has closed its side of the call")
		} else if err != nil {
			return err
		}
		in = m.GetInput()
	}
	return nil
}

func checkExecCommand(cmd *pb.ExecCommand) error {
	hasNUL := func(s string) bool { return strings.ContainsRune(s, 0) }
	switch args := cmd.GetArguments(); {
	case cmd == nil:
		return naming.Invalidf("", "the first message has no command")
	case len(args) > 0 && args[0] == "" || slices.ContainsFunc(args, hasNUL):
		return naming.Invalidf("", "the command is empty or contains a null character")
	case cmd.GetNewInstance() && cmd.GetInstance()+cmd.GetContainer() != "":
		return naming.Invalidf("", "a command for a new instance cannot name an instance or container")
	}
	for name, value := range cmd.GetEnv() {
		if name == "" || strings.Contains(name, "=") || hasNUL(name+value) {
			return naming.Invalidf("", "invalid environment variable %.64q", name)
		}
	}
	return nil
}

func (a *execAPI) workload(ctx context.Context, name string) (w execWorkload, err error) {
	s, cs, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return w, err
	}
	w.cluster, w.stopped = cs, s.Stopped()
	if w.revisions, err = state.WorkloadRevisions(ctx, a.Store, name); err != nil {
		return w, err
	}
	if d := s.Desired.Value; s.Desired.Exists() {
		var deployed bool
		if w.main, deployed = s.MainRevision(); !deployed {
			w.main = service.Revision{Service: name, Template: d.Template, UserNumber: d.UserNumber}
		}
		if d.Deleted {
			err = errcode.New(errcode.Conflict, "", "%s is being deleted", name)
		}
		return w, err
	}
	j, _, found, err := records.Get(ctx, a.Store, job.KindJob, name)
	if err == nil && !found {
		if err = a.state.NotFound(ctx, name); errcode.HasReason(err, naming.ReasonDiscovered) {
			err = errcode.New(errcode.Invalid, "run the command where the service runs, for example with `kubectl exec`",
				"Fairlead does not run %s, so it cannot run commands in it", name).WithReason(naming.ReasonDiscovered)
		}
	}
	w.main = service.Revision{Service: name, Template: j.EffectiveSpec().Template, UserNumber: j.UserNumber}
	return w, cmp.Or(err, j.CheckNotDeleted())
}

// planExec selects the instance for a command.
func (a *execAPI) planExec(ctx context.Context, w execWorkload, cmd *pb.ExecCommand) (execPlan, error) {
	inst, t, err := w.selectInstance(a.Hosts.States(), cmd.GetInstance())
	if err != nil {
		return execPlan{}, err
	}
	if err := cmp.Or(a.checkExecAccount(ctx, t), checkSidecar(t, cmd.GetContainer())); err != nil {
		return execPlan{}, err
	}
	if cmd.Instance = inst.ID; len(cmd.GetArguments()) == 0 {
		cmd.Arguments = defaultShell
	}
	start := &pb.SessionStart{Action: &pb.SessionStart_Exec{Exec: cmd}, NeedsIsolation: isUnprivileged(ctx)}
	return execPlan{host: inst.Host, template: t, object: inst.ID, start: start}, nil
}

// checkExecAttachments requires the permissions that deploying t would, if the workload's last deploy has fewer attachments.
func (a *execAPI) checkExecAttachments(ctx context.Context, workload string, t workload.Template) error {
	return a.authorizer.permissions(ctx).checkAttachments(ctx, t, func() (service.Desired, error) {
		d, _, found, err := records.Get(ctx, a.Store, service.KindDesired, workload)
		if found || err != nil {
			return d, err
		}
		j, _, _, err := records.Get(ctx, a.Store, job.KindJob, workload)
		return requestedBy(j), err
	})
}

// awaitDetachment returns the denial once the user may no longer use one of t's attachments, or nil when ctx ends.
func (a *execAPI) awaitDetachment(ctx context.Context, workload string, t workload.Template) error {
	for retry.Sleep(ctx, streamRecheckInterval) {
		if err := a.checkExecAttachments(ctx, workload, t); errors.Is(err, errcode.Forbidden) {
			return err
		}
	}
	return nil
}

// checkExecAccount requires the permission that choosing the template's code would.
func (a *execAPI) checkExecAccount(ctx context.Context, t workload.Template) error {
	err := a.authorizer.permissions(ctx).checkAccount(t)
	if denied, ok := errors.AsType[*errcode.Error](err); ok {
		denied.Hint = "ask an administrator to run the command"
	}
	return err
}

func checkSidecar(t workload.Template, name string) error {
	var names []string
	for _, s := range t.Sidecars {
		if !s.Init {
			names = append(names, s.Name)
		}
	}
	if name == "" || slices.Contains(names, name) {
		return nil
	}
	return errcode.New(errcode.NotFound, "omit the container to select the main one; sidecars: "+cmp.Or(strings.Join(names, ", "), "none"),
		"the instance has no sidecar %q", name)
}

// selectInstance returns the running instance with the given ID or slot or, if that is empty, the best one: live
// rather than not, and then of the main revision.
func (w execWorkload) selectInstance(hosts []fleet.HostState, wanted string) (best *fleet.Instance, t workload.Template, _ error) {
	name, bestRank, problem := w.main.Service, 0, error(nil)
	hint := "to run the command in a new instance, use `fairlead run " + name + "`"
	for _, h := range hosts {
		for _, inst := range slices.Concat(h.Instances, h.Tasks) {
			if inst.Service != name || wanted != "" && wanted != inst.ID && wanted != inst.Slot {
				continue
			}
			// An instance without a record may be left from a deleted workload, which had another owner.
			i := slices.IndexFunc(w.revisions, func(r service.Revision) bool { return r.Owns(*inst) })
			switch rank := w.rank(inst); {
			case i < 0:
			case !h.Connected:
				problem = errcode.New(errcode.Unavailable, hint, "cannot reach host %s, which runs %s", h.Name, inst.Slot).WithReason("HostUnreachable")
			case inst.State == fleet.InstanceDormant:
				problem = errcode.New(errcode.Unavailable, hint, "service %s is scaled to zero", name).WithReason(reasonAsleep)
			case !inst.State.HasProcess():
				problem = errcode.New(errcode.Unavailable, hint, "instance %s is not running: %s", inst.Slot, inst.Detail).WithReason(reasonNoInstance)
			case best == nil || rank < bestRank:
				best, bestRank, t = inst, rank, w.revisions[i].Template
			}
		}
	}
	switch {
	case best != nil:
		return best, t, nil
	case problem != nil:
		return nil, t, problem
	case wanted != "":
		return nil, t, errcode.New(errcode.NotFound, "run `fairlead status "+name+"`", "%s has no instance %q", name, wanted)
	case w.stopped:
		return nil, t, errcode.New(errcode.Unavailable, hint, "%s is stopped", name).WithReason(reasonNoInstance)
	}
	return nil, t, errcode.New(errcode.Unavailable, hint, "%s has no running instance", name).WithReason(reasonNoInstance)
}

// rank orders instances for a command. The lowest is preferred.
func (w execWorkload) rank(inst *fleet.Instance) (rank int) {
	for _, drawback := range []bool{inst.Task, inst.State == fleet.InstanceDraining, inst.State != fleet.InstanceLive, inst.Revision != w.main.Name} {
		if rank *= 2; drawback {
			rank++
		}
	}
	return rank
}

// planRun derives and places a one-off instance.
func (a *execAPI) planRun(ctx context.Context, w execWorkload, cmd *pb.ExecCommand) (execPlan, error) {
	r := w.main
	if err := a.checkExecAccount(ctx, r.Template); err != nil {
		return execPlan{}, err
	}
	if isUnprivileged(ctx) {
		r.UserNumber.NeedsIsolation = true
		if err := placement.CheckIsolation(w.cluster, r.Template); err != nil {
			return execPlan{}, err
		}
	}
	args := slices.Clone(cmd.GetArguments())
	for i := 1; i < len(args); i++ {
		args[i] = strings.ReplaceAll(args[i], "$", "$$") // the host expands $(VAR) in a template
	}
	if len(args) == 0 { // not every entrypoint runs its arguments
		r.Template.Command, r.Template.Container.Args, r.Template.Artifact = defaultShell, nil, ""
	}
	r.Name, r.UID = cmp.Or(r.Name, r.Service+"-run"), cmp.Or(r.UID, ulid.Make().String())
	host, readOnly, err := placement.PlaceOneOff(r, w.revisions, w.cluster)
	if err != nil {
		return execPlan{}, errcode.New(errcode.Unavailable, "see `fairlead get hosts`", "cannot place an instance of %s: %w", r.Service, err)
	}
	if len(r.Template.AllVolumes()) > 0 {
		err = a.BindVolumes(ctx, r, readOnly, host)
	}
	if errcode.CodeOf(WithErrorCode(err)) == errcode.Internal {
		err = errcode.Wrap(errcode.Unavailable, "", err)
	}
	if err != nil {
		return execPlan{}, err
	}
	plan := execPlan{host: host, template: r.Template, object: "a new instance on host " + host}
	if len(readOnly) > 0 {
		plan.notice = "mounted " + service.ReadOnlyText(readOnly) + "; to write, use `fairlead exec " + r.Service + "`"
	}
	assignment, err := a.Sessions.AssignCommand(host, r.OneOffAssignment(r.Service+".run", args, readOnly))
	plan.start = &pb.SessionStart{Action: &pb.SessionStart_Exec{Exec: cmd}, NewInstance: assignment}
	return plan, err
}

// ExecSessions returns the number of open Exec calls.
func (a *API) ExecSessions() float64 { return a.deps.execs.sum() }
