package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// sourceDiffCmd checks that discovery matches the deployed, self-registered and static instances.
type sourceDiffCmd struct{}

// Run prints the differences between discovery's instances and those that the sources report. It
// exits with ExitFailed if there are any, or if a source could not be checked.
func (cmd *sourceDiffCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.DiffRuntime(c.ctx, &fairleadv1.DiffRuntimeRequest{})
	if err != nil {
		return apiError(err)
	}
	if err := printMessage(c.out, resp, c.out.printSourceDiff); err != nil {
		return err
	}
	if !resp.GetObserving() || len(resp.GetDifferences()) > 0 {
		return exitError{ExitFailed}
	}
	for _, s := range resp.GetSources() {
		if !s.GetReachable() {
			return exitError{ExitFailed}
		}
	}
	return nil
}

// printSourceDiff prints how the instances that each source reports differ from the registered ones.
func (p *printer) printSourceDiff(m *fairleadv1.DiffRuntimeResponse) {
	if !m.GetObserving() {
		p.line("No data yet: the control plane is still starting. Try again shortly.")
		return
	}
	var rows [][]string
	for _, s := range m.GetSources() {
		lag := "unknown"
		if s.GetLag() != nil {
			lag = durationText(s.GetLag())
		}
		rows = append(rows, []string{s.GetSource(), s.GetName(), fmt.Sprint(s.GetListed()), fmt.Sprint(s.GetRegistered()), lag, p.yesOrRedNo(s.GetReachable())})
	}
	p.printTable("SOURCE NAME REPORTED REGISTERED LAG REACHABLE", rows)
	if slices.ContainsFunc(m.GetSources(), func(s *fairleadv1.RuntimeSource) bool { return s.GetSource() == "orchestrator" }) {
		defer p.line("Sources that cannot be read and instances that are ignored are not compared. Run `fairlead source list`.")
	}
	if len(m.GetDifferences()) == 0 {
		p.line("No differences found.")
		return
	}
	p.line("")
	rows = nil
	for _, d := range m.GetDifferences() {
		rows = append(rows, []string{d.GetSource(), d.GetName(), d.GetService(), d.GetInstance(), d.GetKind(), d.GetSourceValue(), d.GetRegistryValue()})
	}
	p.printTable("SOURCE NAME SERVICE INSTANCE DIFFERENCE IN-SOURCE IN-REGISTRY", rows)
}

// staticCmd manages static services, whose endpoints an operator lists by hand.
type staticCmd struct {
	Set    staticSetCmd    `cmd:"" help:"Create a static service, or replace all of its endpoints."`
	List   staticListCmd   `cmd:"" help:"List static services and their endpoints."`
	Delete staticDeleteCmd `cmd:"" help:"Delete a static service."`
}

type staticSetCmd struct {
	Name      string   `arg:"" noun:"service" help:"Name of the service."`
	Endpoints []string `name:"endpoint" required:"" sep:"none" placeholder:"ADDRESS[,ZONE]" help:"Endpoint as HOST:PORT or a URL, with an optional zone. May be repeated."`
}

func (cmd *staticSetCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.SetStaticServiceRequest{Service: cmd.Name}
	for _, e := range cmd.Endpoints {
		address, zone, _ := strings.Cut(e, ",")
		req.Endpoints = append(req.Endpoints, &fairleadv1.StaticEndpoint{Address: address, Zone: zone})
	}
	return c.setStaticService(cl, req)
}

type staticDeleteCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *staticDeleteCmd) Run(c *invocation, cl *client) error {
	return c.setStaticService(cl, &fairleadv1.SetStaticServiceRequest{Service: cmd.Name})
}

func (inv *invocation) setStaticService(cl *client, req *fairleadv1.SetStaticServiceRequest) error {
	return callAndPrint(inv, cl.SetStaticService, req, func(m *fairleadv1.SetStaticServiceResponse) {
		if len(req.GetEndpoints()) == 0 {
			inv.out.line("Deleted static service %s.", req.GetService())
			return
		}
		inv.out.printStaticServices(m.GetService())
	})
}

type staticListCmd struct{}

func (cmd *staticListCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListStaticServicesRequest{}
	return callAndPrint(c, cl.ListStaticServices, req, func(m *fairleadv1.ListStaticServicesResponse) {
		c.out.printStaticServices(m.GetServices()...)
	})
}

func (p *printer) printStaticServices(services ...*fairleadv1.StaticService) {
	var rows [][]string
	for _, x := range services {
		for _, e := range x.GetEndpoints() {
			rows = append(rows, []string{x.GetService(), e.GetAddress(), orDash(e.GetZone()), e.GetId()})
		}
	}
	p.printTable("SERVICE ADDRESS ZONE INSTANCE", rows)
}
