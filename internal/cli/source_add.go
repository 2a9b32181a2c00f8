package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// firstListingTimeout is how long `source add` waits for the source's first listing or failure.
const firstListingTimeout = 15 * time.Second

type sourceAddCmd struct {
	Kubernetes  sourceAddKubernetesCmd  `cmd:"" help:"Discover the pods of Services that have the annotation fairlead.dev/service."`
	ECS         sourceAddECSCmd         `cmd:"" name:"ecs" help:"Discover the ECS tasks that have the tag fairlead.dev/service."`
	Autoscaling sourceAddAutoScalingCmd `cmd:"" help:"Discover the instances of Auto Scaling groups that have the tag fairlead.dev/service."`
}

type sourceNameArg struct {
	Name string `arg:"" noun:"source" help:"Name of the source."`
}

type sourceAddArgs struct {
	sourceNameArg
	Force bool `name:"force" help:"Update the source even if the new settings cannot list its current instances."`
}

type sourceAddKubernetesCmd struct {
	sourceAddArgs
	Kubeconfig     string   `name:"kubeconfig" xor:"kubeconfig" placeholder:"FILE" help:"Kubeconfig whose context is uploaded and stored encrypted. Default: the control plane's service account."`
	KubeconfigPath string   `name:"kubeconfig-path" xor:"kubeconfig" placeholder:"PATH" help:"Kubeconfig on every control-plane replica. It may use token files and credential plugins."`
	Context        string   `name:"kube-context" placeholder:"NAME" help:"Kubeconfig context. Default: the current one."`
	Namespaces     []string `name:"namespace" placeholder:"NAME" help:"Namespace to watch. May be repeated. Default: all."`
}

func (cmd *sourceAddKubernetesCmd) Run(c *invocation, cl *client) (err error) {
	spec := &fairleadv1.KubernetesSource{KubeconfigPath: cmd.KubeconfigPath, Context: cmd.Context, Namespaces: cmd.Namespaces}
	if cmd.Kubeconfig != "" {
		if spec.Kubeconfig, err = kubeconfig.Embed(cmd.Kubeconfig, cmd.Context); err != nil {
			return err
		}
	}
	return c.addSource(cl, cmd.sourceAddArgs, &fairleadv1.SourceSpec{Type: &fairleadv1.SourceSpec_Kubernetes{Kubernetes: spec}})
}

// awsFlags select an AWS region and account.
type awsFlags struct {
	Region   string `name:"region" placeholder:"REGION" help:"AWS region. Default: the control plane's."`
	RoleARN  string `name:"role-arn" placeholder:"ARN" help:"IAM role to assume."`
	Endpoint string `name:"endpoint" placeholder:"URL" help:"URL that replaces those of the AWS APIs."`
}

// awsSourceFlags are the flags common to AWS sources.
type awsSourceFlags struct {
	awsFlags
	QueueURL string        `name:"queue-url" placeholder:"URL" help:"SQS queue that receives events. Without it, changes are found by the next listing."`
	Interval time.Duration `name:"interval" placeholder:"DURATION" help:"Time between full listings."`
}

func (f awsFlags) access() *fairleadv1.AWSAccess {
	return &fairleadv1.AWSAccess{Region: f.Region, RoleArn: f.RoleARN, Endpoint: f.Endpoint}
}

func (f awsSourceFlags) interval() *durationpb.Duration {
	if f.Interval == 0 {
		return nil
	}
	return durationpb.New(f.Interval)
}

type sourceAddECSCmd struct {
	sourceAddArgs
	Cluster string `name:"cluster" placeholder:"NAME" help:"Name or ARN of the ECS cluster."`
	awsSourceFlags
}

func (cmd *sourceAddECSCmd) Run(c *invocation, cl *client) error {
	spec := &fairleadv1.ECSSource{Aws: cmd.access(), Cluster: cmd.Cluster, QueueUrl: cmd.QueueURL, Interval: cmd.interval()}
	return c.addSource(cl, cmd.sourceAddArgs, &fairleadv1.SourceSpec{Type: &fairleadv1.SourceSpec_Ecs{Ecs: spec}})
}

type sourceAddAutoScalingCmd struct {
	sourceAddArgs
	Groups []string `name:"group" sep:"none" placeholder:"NAME" help:"Auto Scaling group to consider. May be repeated. Default: all."`
	awsSourceFlags
}

func (cmd *sourceAddAutoScalingCmd) Run(c *invocation, cl *client) error {
	spec := &fairleadv1.AutoScalingSource{Aws: cmd.access(), Groups: cmd.Groups, QueueUrl: cmd.QueueURL, Interval: cmd.interval()}
	return c.addSource(cl, cmd.sourceAddArgs, &fairleadv1.SourceSpec{Type: &fairleadv1.SourceSpec_Autoscaling{Autoscaling: spec}})
}

// addSource stores a source, and then prints its state. It exits with ExitFailed if the source cannot
// be read.
func (inv *invocation) addSource(cl *client, args sourceAddArgs, spec *fairleadv1.SourceSpec) error {
	name := args.Name
	resp, err := cl.SetSource(inv.ctx, &fairleadv1.SetSourceRequest{Name: name, Spec: spec, Force: args.Force})
	if err != nil {
		return apiError(err)
	}
	fmt.Fprintln(inv.env.Stderr, "source", name, resp.GetResult())
	var s *fairleadv1.Source
	settled := 0 // one more poll lets the source claim its service names
	for start := time.Now(); settled < 2 && time.Since(start) < firstListingTimeout && retry.Sleep(inv.ctx, 100*time.Millisecond); {
		list, err := cl.ListSources(inv.ctx, &fairleadv1.ListSourcesRequest{})
		if err != nil {
			return apiError(err)
		}
		for _, listed := range list.GetSources() {
			if listed.GetName() == name {
				s = listed
			}
		}
		if s.GetSynced() || isFailing(s) {
			settled++
		}
	}
	if err := printMessage(inv.out, s, func(s *fairleadv1.Source) { inv.out.printSources(s) }); err != nil || s.GetSynced() {
		return err
	}
	fmt.Fprintf(inv.env.Stderr, "The source is stored, but has not been read yet. Fairlead keeps trying; to check, run: fairlead source list\n")
	return exitError{ExitFailed}
}

func isFailing(s *fairleadv1.Source) bool {
	return slices.ContainsFunc(s.GetProblems(), func(p *fairleadv1.IntegrationProblem) bool { return p.GetSubject() == "" })
}

type sourceListCmd struct{}

func (*sourceListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.ListSources, &fairleadv1.ListSourcesRequest{}, func(m *fairleadv1.ListSourcesResponse) {
		if len(m.GetSources()) == 0 {
			c.out.line("No Kubernetes or AWS sources. To add one, run: fairlead source add")
		} else {
			c.out.printSources(m.GetSources()...)
		}
		var rows [][]string
		for _, d := range m.GetDeclarations() {
			rows = append(rows, []string{d.GetService(), strings.Join(d.GetSources(), ", ")})
		}
		if len(rows) > 0 {
			c.out.line("")
			c.out.printTable("SERVICE BOUND-TO", rows)
		}
	})
}

func (p *printer) printSources(sources ...*fairleadv1.Source) {
	var rows [][]string
	for _, s := range sources {
		state, lag, typ := "syncing", "-", "-"
		if s.GetSynced() {
			state = "synced"
		} else if isFailing(s) {
			state = p.colorize(red, "failing")
		}
		if s.GetLag() != nil {
			lag = s.GetLag().AsDuration().Round(time.Second).String()
		}
		spec := s.GetSpec().ProtoReflect()
		if field := spec.WhichOneof(spec.Descriptor().Oneofs().Get(0)); field != nil {
			typ = string(field.Name())
		}
		rows = append(rows, []string{s.GetName(), typ, state, lag, fmt.Sprint(len(s.GetServices())), fmt.Sprint(s.GetInstances()), fmt.Sprint(len(s.GetProblems()))})
	}
	p.printTable("NAME TYPE STATE LAG SERVICES INSTANCES PROBLEMS", rows)
	for _, s := range sources {
		p.printProblems(s.GetName(), s.GetProblems())
	}
}

// printProblems prints the problems of the named source or sink.
func (p *printer) printProblems(name string, problems []*fairleadv1.IntegrationProblem) {
	for _, problem := range problems {
		p.line("")
		p.line("%s: %s: %s", strings.TrimSuffix(name+": "+problem.GetSubject(), ": "), problem.GetReason(), sanitize(problem.GetMessage()))
		if problem.GetRemedy() != "" {
			p.line("  remedy: %s", sanitize(problem.GetRemedy()))
		}
	}
}

type sourceRemoveCmd struct {
	sourceNameArg
	Force bool `name:"force" help:"Remove the source even if it provides all instances of a service."`
}

func (cmd *sourceRemoveCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.DeleteSource, &fairleadv1.DeleteSourceRequest{Name: cmd.Name, Force: cmd.Force}, func(*fairleadv1.DeleteSourceResponse) {
		c.out.line("Removed source %s. Its instances are being deregistered.", cmd.Name)
	})
}

type sourceShareCmd struct {
	Name    string   `arg:"" noun:"service" help:"Name of the service."`
	Sources []string `arg:"" help:"All sources that may provide its instances, as SOURCE or SOURCE/NAMESPACE."`
}

func (cmd *sourceShareCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.SetServiceSourcesRequest{Service: cmd.Name, Sources: cmd.Sources}
	return callAndPrint(c, cl.SetServiceSources, req, func(*fairleadv1.SetServiceSourcesResponse) {
		c.out.line("%s takes its instances from: %s", cmd.Name, strings.Join(cmd.Sources, ", "))
	})
}

type sourceUnshareCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *sourceUnshareCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.SetServiceSources, &fairleadv1.SetServiceSourcesRequest{Service: cmd.Name}, func(*fairleadv1.SetServiceSourcesResponse) {
		c.out.line("%s has no declared sources. Its name stays with the source of its instances, or is free if it has none.", cmd.Name)
	})
}
