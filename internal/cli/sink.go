package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// firstSyncTimeout is how long `sink add` waits for the sink's first writes.
const firstSyncTimeout = 10 * time.Second

type sinkCmd struct {
	Add    sinkAddCmd    `cmd:"" help:"Add or update a sink; exit 1 if its destination cannot be read or written."`
	List   sinkListCmd   `cmd:"" default:"1" help:"List sinks with their lag and problems."`
	Remove sinkRemoveCmd `cmd:"" help:"Remove a sink and its entries."`
}

type sinkAddCmd struct {
	HAProxy     sinkAddHAProxyCmd     `cmd:"" name:"haproxy" help:"Keep a service's endpoints in an HAProxy backend."`
	TargetGroup sinkAddTargetGroupCmd `cmd:"" name:"target-group" help:"Keep a service's endpoints in an ALB or NLB target group."`
	CloudMap    sinkAddCloudMapCmd    `cmd:"" name:"cloud-map" help:"Keep a service's endpoints in an AWS Cloud Map service."`
	Route53     sinkAddRoute53Cmd     `cmd:"" name:"route53" help:"Keep a service's addresses in weighted Route 53 records."`
}

// sinkFlags are common to all types of sink.
type sinkFlags struct {
	Name     string         `arg:"" noun:"sink" help:"Name of the sink."`
	Service  string         `name:"service" required:"" placeholder:"NAME" help:"Service whose endpoints are written."`
	Delay    *time.Duration `name:"delay" placeholder:"DURATION" help:"How much longer than the usual 15s a planned stop may wait for the sink. The default depends on the type."`
	Interval *time.Duration `name:"interval" placeholder:"DURATION" help:"Time between checks for changes made by others. Default: 500ms for HAProxy, otherwise 30s."`
	DryRun   bool           `name:"dry-run" help:"Print the changes that the destination needs, and change nothing."`
}

func optionalDuration(d *time.Duration) *durationpb.Duration {
	if d == nil {
		return nil
	}
	return durationpb.New(*d)
}

type sinkAddHAProxyCmd struct {
	sinkFlags
	Address       string `name:"address" required:"" placeholder:"ADDR" help:"HAProxy's runtime API as seen from the control plane: HOST:PORT or unix:PATH."`
	Backend       string `name:"backend" required:"" placeholder:"NAME" help:"Backend in which to add servers."`
	ServerOptions string `name:"server-options" placeholder:"TEXT" help:"Keywords for each new server, such as 'check inter 2s'."`
}

func (cmd *sinkAddHAProxyCmd) Run(c *invocation, cl *client) error {
	spec := &fairleadv1.HAProxySink{Address: cmd.Address, Backend: cmd.Backend, ServerOptions: cmd.ServerOptions}
	return cmd.add(c, cl, &fairleadv1.SinkSpec{Type: &fairleadv1.SinkSpec_Haproxy{Haproxy: spec}})
}

type sinkAddTargetGroupCmd struct {
	sinkFlags
	ARN      string `name:"arn" required:"" placeholder:"ARN" help:"Target group, whose target type must be ip."`
	AllZones bool   `name:"all-zones" help:"Register targets in the availability zone 'all', as addresses outside the VPC require."`
	awsFlags
}

func (cmd *sinkAddTargetGroupCmd) Run(c *invocation, cl *client) error {
	spec := &fairleadv1.TargetGroupSink{Aws: cmd.access(), Arn: cmd.ARN, AllZones: cmd.AllZones}
	return cmd.add(c, cl, &fairleadv1.SinkSpec{Type: &fairleadv1.SinkSpec_TargetGroup{TargetGroup: spec}})
}

type sinkAddCloudMapCmd struct {
	sinkFlags
	ServiceID string `name:"service-id" required:"" placeholder:"ID" help:"ID of the Cloud Map service."`
	awsFlags
}

func (cmd *sinkAddCloudMapCmd) Run(c *invocation, cl *client) error {
	spec := &fairleadv1.CloudMapSink{Aws: cmd.access(), ServiceId: cmd.ServiceID}
	return cmd.add(c, cl, &fairleadv1.SinkSpec{Type: &fairleadv1.SinkSpec_CloudMap{CloudMap: spec}})
}

type sinkAddRoute53Cmd struct {
	sinkFlags
	ZoneID string         `name:"zone-id" required:"" placeholder:"ID" help:"ID of the hosted zone."`
	Record string         `name:"record" required:"" placeholder:"NAME" help:"Fully qualified name of the records."`
	TTL    *time.Duration `name:"ttl" placeholder:"DURATION" help:"Time for which clients may cache a record. Default: 10s."`
	awsFlags
}

func (cmd *sinkAddRoute53Cmd) Run(c *invocation, cl *client) error {
	spec := &fairleadv1.Route53Sink{Aws: cmd.access(), ZoneId: cmd.ZoneID, Record: cmd.Record, Ttl: optionalDuration(cmd.TTL)}
	return cmd.add(c, cl, &fairleadv1.SinkSpec{Type: &fairleadv1.SinkSpec_Route53{Route53: spec}})
}

// add stores a sink and prints its state, or previews its changes.
func (f *sinkFlags) add(c *invocation, cl *client, spec *fairleadv1.SinkSpec) error {
	spec.Service, spec.Delay, spec.Interval = f.Service, optionalDuration(f.Delay), optionalDuration(f.Interval)
	resp, err := cl.SetSink(c.ctx, &fairleadv1.SetSinkRequest{Name: f.Name, Spec: spec, DryRun: f.DryRun})
	if err != nil {
		return apiError(err)
	}
	if f.DryRun {
		err := printMessage(c.out, resp, func(m *fairleadv1.SetSinkResponse) {
			if m.GetReachable() {
				c.out.printSinkChanges(m.GetChanges())
			}
			c.out.printProblems(f.Name, m.GetProblems())
		})
		if err == nil && !resp.GetReachable() {
			return exitError{ExitFailed}
		}
		return err
	}
	fmt.Fprintln(c.env.Stderr, "sink", f.Name, resp.GetResult())
	s, err := c.awaitSink(cl, f.Name)
	if err == nil {
		err = printMessage(c.out, s, func(s *fairleadv1.Sink) { c.out.printSinks(s) })
	}
	if err != nil || s.GetState() != fairleadv1.SinkState_SINK_STATE_FAILING {
		return err
	}
	fmt.Fprintln(c.env.Stderr, "The sink is stored, and Fairlead keeps trying; to check, run: fairlead sink list")
	return exitError{ExitFailed}
}

// awaitSink returns a sink's state once it is no longer syncing, or after firstSyncTimeout.
func (inv *invocation) awaitSink(cl *client, name string) (*fairleadv1.Sink, error) {
	s := &fairleadv1.Sink{Name: name, State: fairleadv1.SinkState_SINK_STATE_SYNCING}
	for start := time.Now(); s.GetState() == fairleadv1.SinkState_SINK_STATE_SYNCING && time.Since(start) < firstSyncTimeout && retry.Sleep(inv.ctx, 50*time.Millisecond); {
		list, err := cl.ListSinks(inv.ctx, &fairleadv1.ListSinksRequest{})
		if err != nil {
			return nil, apiError(err)
		}
		if i := slices.IndexFunc(list.GetSinks(), func(s *fairleadv1.Sink) bool { return s.GetName() == name }); i >= 0 {
			s = list.GetSinks()[i]
		}
	}
	return s, nil
}

func (p *printer) printSinkChanges(changes []*fairleadv1.SinkChange) {
	var rows [][]string
	for _, c := range changes {
		weight := "-"
		if c.GetWeight() > 0 {
			weight = fmt.Sprint(c.GetWeight())
		}
		rows = append(rows, []string{c.GetAction(), c.GetAddress(), weight})
	}
	if len(rows) > 0 {
		p.printTable("ACTION ADDRESS WEIGHT", rows)
	}
	p.line("Dry run: nothing was changed. Entries that would change: %d.", len(rows))
}

type sinkListCmd struct{}

func (*sinkListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.ListSinks, &fairleadv1.ListSinksRequest{}, func(m *fairleadv1.ListSinksResponse) {
		if len(m.GetSinks()) == 0 {
			c.out.line("No sinks. To add one, run: fairlead sink add")
			return
		}
		c.out.printSinks(m.GetSinks()...)
	})
}

func (p *printer) printSinks(sinks ...*fairleadv1.Sink) {
	var rows [][]string
	for _, s := range sinks {
		state := strings.ToLower(strings.TrimPrefix(s.GetState().String(), "SINK_STATE_"))
		if s.GetState() == fairleadv1.SinkState_SINK_STATE_FAILING {
			state = p.colorize(red, state)
		}
		rows = append(rows, []string{
			s.GetName(), orDash(s.GetType()), orDash(s.GetSpec().GetService()), state, fmt.Sprintf("%d/%d", s.GetEntries(), s.GetDesiredEntries()),
			s.GetLag().AsDuration().Round(time.Second).String(), orDash(s.GetDestination()),
		})
	}
	p.printTable("NAME TYPE SERVICE STATE ENTRIES LAG DESTINATION", rows)
	for _, s := range sinks {
		p.printProblems(s.GetName(), s.GetProblems())
	}
}

type sinkRemoveCmd struct {
	Name        string `arg:"" noun:"sink" help:"Name of the sink."`
	KeepEntries bool   `name:"keep-entries" xor:"entries" help:"Leave the entries in the destination. They are no longer updated."`
	Force       bool   `name:"force" xor:"entries" help:"Remove the entries even if the destination has no others, or cannot be read at present."`
	DryRun      bool   `name:"dry-run" help:"Print the entries that would be removed, and change nothing."`
}

func (cmd *sinkRemoveCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.DeleteSinkRequest{Name: cmd.Name, KeepEntries: cmd.KeepEntries, Force: cmd.Force, DryRun: cmd.DryRun}
	return callAndPrint(c, cl.DeleteSink, req, func(m *fairleadv1.DeleteSinkResponse) {
		switch {
		case cmd.DryRun:
			c.out.printSinkChanges(m.GetChanges())
		case cmd.KeepEntries:
			c.out.line("Removed sink %s. Its entries remain, and are no longer updated.", cmd.Name)
		case m.GetDeleted():
			c.out.line("Removed sink %s and its entries.", cmd.Name)
		default:
			c.out.line("Sink %s will be deleted once its entries are removed. To check, run: fairlead sink list", cmd.Name)
		}
	})
}
