package cli

import (
	"cmp"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type identityBindCmd struct {
	Name           string `arg:"" help:"Name of the binding."`
	Kubernetes     string `name:"kubernetes" xor:"account" required:"" placeholder:"SOURCE" help:"Kubernetes source whose cluster has the service account."`
	AWSRole        string `name:"aws-role" xor:"account" required:"" placeholder:"ARN" help:"IAM role of the ECS tasks or EC2 instances."`
	ServiceAccount string `name:"service-account" placeholder:"NAMESPACE/NAME" help:"Service account of the pods. Required with --kubernetes."`
	Service        string `name:"service" xor:"identity" required:"" placeholder:"NAME" help:"Identify the workloads as instances of this service."`
	Caller         string `name:"caller" xor:"identity" required:"" placeholder:"NAME" help:"Identify the workloads as this caller."`
	Role           string `name:"role" xor:"identity" required:"" placeholder:"ROLE" help:"Let the workloads join as a relay, gateway, agent or prober."`
	DryRun         bool   `name:"dry-run" help:"Validate the binding without storing it."`
}

func (cmd *identityBindCmd) Run(c *invocation, cl *client) error {
	spec := &pb.BindingSpec{Account: &pb.BindingSpec_AwsRole{AwsRole: cmd.AWSRole}}
	if cmd.Kubernetes != "" || cmd.ServiceAccount != "" {
		namespace, name, ok := strings.Cut(cmd.ServiceAccount, "/")
		if !ok || cmd.Kubernetes == "" {
			return errcode.New(errcode.Invalid, "use --kubernetes SOURCE --service-account NAMESPACE/NAME", "a service account needs a source, a namespace and a name")
		}
		spec.Account = &pb.BindingSpec_Kubernetes{Kubernetes: &pb.KubernetesAccount{Source: cmd.Kubernetes, Namespace: namespace, ServiceAccount: name}}
	}
	switch {
	case cmd.Service != "":
		spec.Identity = &pb.BindingSpec_Service{Service: cmd.Service}
	case cmd.Caller != "":
		spec.Identity = &pb.BindingSpec_Caller{Caller: cmd.Caller}
	default:
		spec.Identity = &pb.BindingSpec_Role{Role: cmd.Role}
	}
	req := &pb.SetBindingRequest{Name: cmd.Name, Spec: spec, DryRun: cmd.DryRun}
	return callAndPrint(c, cl.bindings.SetBinding, req, func(m *pb.SetBindingResponse) {
		if cmd.DryRun {
			c.out.line("binding %s %s (dry run)", cmd.Name, m.GetResult())
			return
		}
		c.out.line("binding %s %s", cmd.Name, m.GetResult())
	})
}

type identityUnbindCmd struct {
	Name string `arg:"" help:"Name of the binding."`
}

func (cmd *identityUnbindCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.bindings.DeleteBinding, &pb.DeleteBindingRequest{Name: cmd.Name}, func(*pb.DeleteBindingResponse) {
		c.out.line("binding %s deleted; the certificates issued under it are revoked", cmd.Name)
	})
}

type identityBindingsCmd struct{}

func (cmd *identityBindingsCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.bindings.ListBindings, &pb.ListBindingsRequest{}, func(m *pb.ListBindingsResponse) {
		if len(m.GetBindings()) == 0 {
			c.out.line("No bindings. Create one with `fairlead identity bind`.")
			return
		}
		var rows [][]string
		for _, b := range m.GetBindings() {
			spec := b.GetSpec()
			account, id := spec.GetAwsRole(), spec.GetRole()+"/*"
			if k := spec.GetKubernetes(); k != nil {
				account = "kubernetes:" + k.GetSource() + " " + k.GetNamespace() + "/" + k.GetServiceAccount()
			}
			if spec.GetService() != "" {
				id = "service/" + spec.GetService()
			} else if spec.GetCaller() != "" {
				id = "caller/" + spec.GetCaller()
			}
			rows = append(rows, []string{b.GetName(), account, id, cmp.Or(b.GetUpdatedBy(), "-")})
		}
		c.out.printTable("NAME ACCOUNT IDENTITY UPDATED-BY", rows)
		for _, b := range m.GetBindings() {
			for _, p := range b.GetProblems() {
				c.out.line("%s: %s\n  %s", b.GetName(), p.GetMessage(), p.GetRemedy())
			}
		}
	})
}
