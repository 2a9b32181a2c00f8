package cli

import (
	"slices"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// poolCmd groups the commands for worker pools. Each declares the flags that apply to a pool, and runs
// the code of the corresponding command for services.
type poolCmd struct {
	Deploy   poolDeployCmd   `cmd:"" help:"Deploy a worker pool or a new revision."`
	List     poolListCmd     `cmd:"" default:"1" help:"List worker pools."`
	Status   poolStatusCmd   `cmd:"" help:"Show a pool's rollout, queue and instances."`
	Scale    poolScaleCmd    `cmd:"" help:"Set a pool's instance count, or let it follow the backlog."`
	Rollback poolRollbackCmd `cmd:"" help:"Return a pool to its previous revision."`
	Restart  poolRestartCmd  `cmd:"" help:"Replace a pool's instances one at a time."`
	Logs     poolLogsCmd     `cmd:"" help:"Print the output of a pool's instances."`
	Explain  poolExplainCmd  `cmd:"" help:"Diagnose a pool."`
	Delete   poolDeleteCmd   `cmd:"" help:"Stop and delete a pool. Its queue is kept."`
}

type poolName struct {
	Name string `arg:"" noun:"pool" help:"Name of the pool."`
}

// checkKind returns an error if s exists and is not of the wanted kind. verb is the command's name.
func checkKind(s *fairleadv1.Service, want service.WorkloadKind, verb string) error {
	if s == nil {
		return nil
	}
	kind := service.WorkloadKind(s.GetTemplate().GetKind())
	return service.Desired{Service: s.GetService(), Deleted: s.GetDeleted(), Template: service.Template{Kind: kind}}.CheckKind(want, verb)
}

// requireKind is like checkKind for the named workload. It also requires a pool to exist. For a
// service, the command's own request has the better error.
func (inv *invocation) requireKind(cl *client, name string, want service.WorkloadKind, verb string) error {
	resp, err := inv.findService(cl, name)
	switch {
	case want == service.ServiceWorkload:
	case err != nil:
		return err
	case resp == nil:
		return errcode.New(errcode.NotFound, "run `fairlead pool list` to list pools", "pool %q not found", name)
	}
	return checkKind(resp.GetService(), want, verb)
}

type poolDeployCmd struct {
	Name    string   `arg:"" noun:"pool" help:"Name of the pool. Must be a DNS label."`
	Command []string `arg:"" optional:"" help:"Command and arguments, after --. With an image, the arguments of its entrypoint. Without an image or a source directory, a command containing a slash is uploaded from this machine. It must keep running. Optional for an existing pool."`

	Program     programFlags     `embed:"" group:"Program"`
	Environment environmentFlags `embed:"" group:"Environment"`

	Instances *int32   `name:"instances" group:"Pool" placeholder:"N" help:"Fixed number of instances, which may be 0. Turns autoscaling off. Default: 1."`
	Queue     *string  `name:"queue" group:"Pool" placeholder:"QUEUE" help:"Queue from which the workers lease tasks. It is created if it does not exist. An empty value removes it from the pool."`
	Label     []string `name:"label" group:"Pool" sep:"none" placeholder:"K=V" help:"Set a label of the pool; K- removes it. May be repeated."`

	Autoscaling backlogQueryFlags `embed:"" group:"Autoscaling"`
	Limits      limitFlags        `embed:"" group:"Limits"`

	Startup  *string `name:"startup-probe" group:"Probes" placeholder:"PROBE" help:"Check that must pass before an instance counts as started, such as 'exec.command=test -e ready,periodSeconds=2'. An empty value removes it."`
	Liveness *string `name:"liveness-probe" group:"Probes" placeholder:"PROBE" help:"Check that restarts an instance when it fails."`

	ReadyTimeout *time.Duration `name:"ready-timeout" group:"Rollout" placeholder:"DURATION" help:"Maximum time for the new revision to become ready. Default: 60s, or longer if the startup probe allows it."`
	GracePeriod  *time.Duration `name:"grace-period" group:"Rollout" placeholder:"DURATION" help:"Time from SIGTERM to SIGKILL when an instance stops. Default: 10s."`
	Handover     *string        `name:"handover" group:"Rollout" placeholder:"MODE" help:"Set to 'exclusive' to stop the old revision before starting the new one. Default (empty): the revisions overlap."`
	Force        bool           `name:"force" group:"Rollout" help:"Create a new revision even if nothing has changed."`
	waitFlags    `group:"Rollout"`
}

// poolSettings holds the flags of `fairlead pool deploy` that `fairlead deploy` lacks.
type poolSettings struct{ queue *string }

func (cmd *poolDeployCmd) Run(c *invocation) error {
	deploy := deployCmd{
		Name: cmd.Name, Command: cmd.Command, Program: cmd.Program, Environment: cmd.Environment,
		Instances: cmd.Instances, Label: cmd.Label, Autoscaling: cmd.Autoscaling.settings(), Limits: cmd.Limits,
		Probes:      probeFlags{Startup: cmd.Startup, Liveness: cmd.Liveness},
		Replacement: replacementFlags{ReadyTimeout: cmd.ReadyTimeout, GracePeriod: cmd.GracePeriod, Handover: cmd.Handover},
		Force:       cmd.Force, followFlags: followFlags{Wait: cmd.Wait, NoWait: cmd.NoWait}, pool: &poolSettings{queue: cmd.Queue},
	}
	return deploy.Run(c)
}

// backlogQueryFlags are the autoscaling flags of a pool.
type backlogQueryFlags struct {
	MinInstances  *int           `name:"min-instances" placeholder:"N" help:"Scale with the queue's backlog, down to N instances. Default: 0."`
	MaxInstances  *int           `name:"max-instances" placeholder:"N" help:"Scale with the queue's backlog, up to N instances. Default: 100."`
	TargetBacklog *int           `name:"target-backlog" placeholder:"N" help:"Unfinished tasks per instance that autoscaling aims for. Default: 10."`
	IdleTimeout   *time.Duration `name:"idle-timeout" placeholder:"DURATION" help:"How long the last instance runs with an empty queue if --min-instances is 0. Default: 5m."`
}

func (f backlogQueryFlags) settings() autoscalingFlags {
	return autoscalingFlags{
		MinInstances: f.MinInstances, MaxInstances: f.MaxInstances, IdleTimeout: f.IdleTimeout, targetBacklog: f.TargetBacklog,
	}
}

type poolListCmd struct{}

func (*poolListCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.ListServices(c.ctx, &fairleadv1.ListServicesRequest{})
	if err != nil {
		return apiError(err)
	}
	resp.Services = slices.DeleteFunc(resp.Services, func(s *fairleadv1.ServiceSummary) bool {
		return s.GetKind() != string(service.PoolWorkload)
	})
	return printMessage(c.out, resp, func(m *fairleadv1.ListServicesResponse) {
		if len(m.GetServices()) == 0 {
			c.out.line("No pools found. Create one with `fairlead pool deploy NAME -- COMMAND`.")
			return
		}
		var rows [][]string
		for _, s := range m.GetServices() {
			rows = append(rows, []string{
				s.GetService(), healthStateText(s.GetHealth()), orDash(s.GetRevision()), healthyCountText(s.GetHealth()),
				orDash(s.GetRollout()), orDash(s.GetQueue()),
			})
		}
		c.out.printTable("POOL HEALTH REVISION HEALTHY ROLLOUT QUEUE", rows)
	})
}

type poolStatusCmd struct{ poolName }

func (cmd *poolStatusCmd) Run(c *invocation, cl *client) error {
	return (&statusCmd{Name: cmd.Name}).Run(c, cl)
}

// printPoolStatus prints the status lines that only a pool has.
func (p *printer) printPoolStatus(s *fairleadv1.GetStatusResponse) {
	for _, share := range s.GetTraffic() {
		p.line("revision       %s", share.GetRevision())
	}
	p.line("queue          %s", orDash(s.GetQueue()))
}

type poolScaleCmd struct {
	poolName
	Instances *int32 `arg:"" optional:"" help:"Fixed number of instances, which may be 0. Turns autoscaling off."`

	Autoscaling backlogQueryFlags `embed:"" group:"Autoscaling"`
	waitFlags
}

func (cmd *poolScaleCmd) Run(c *invocation, cl *client) error {
	scale := scaleCmd{Name: cmd.Name, Instances: cmd.Instances, Autoscaling: cmd.Autoscaling.settings(), waitFlags: cmd.waitFlags}
	return scale.run(c, cl, service.PoolWorkload)
}

type poolRollbackCmd struct {
	poolName
	To     string `name:"to" placeholder:"REV" help:"Revision to roll back to. Default: the previously active revision."`
	DryRun bool   `name:"dry-run" help:"Show which revision would be chosen, without rolling back."`
	waitFlags
}

func (cmd *poolRollbackCmd) Run(c *invocation, cl *client) error {
	rollback := rollbackCmd{Name: cmd.Name, To: cmd.To, DryRun: cmd.DryRun, waitFlags: cmd.waitFlags}
	return rollback.run(c, cl, service.PoolWorkload)
}

type poolRestartCmd struct {
	poolName
	waitFlags
}

func (cmd *poolRestartCmd) Run(c *invocation, cl *client) error {
	return (&restartCmd{Name: cmd.Name, waitFlags: cmd.waitFlags}).run(c, cl, service.PoolWorkload)
}

type poolLogsCmd struct {
	poolName
	logQueryFlags
}

func (cmd *poolLogsCmd) Run(c *invocation) error {
	return (&logsCmd{Name: cmd.Name, logQueryFlags: cmd.logQueryFlags}).Run(c)
}

type poolExplainCmd struct{ poolName }

func (cmd *poolExplainCmd) Run(c *invocation, cl *client) error {
	return (&explainCmd{Name: cmd.Name}).Run(c, cl)
}

type poolDeleteCmd struct {
	poolName
	Revision string `name:"revision" placeholder:"REV" help:"Delete only this revision. Fails if it is still in use."`
	waitFlags
}

func (cmd *poolDeleteCmd) Run(c *invocation, cl *client) error {
	return (&deleteCmd{Name: cmd.Name, Revision: cmd.Revision, waitFlags: cmd.waitFlags}).run(c, cl, service.PoolWorkload)
}
