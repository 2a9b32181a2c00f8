package cli

import (
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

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
	return c.setStatic(cl, req)
}

type staticDeleteCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *staticDeleteCmd) Run(c *invocation, cl *client) error {
	return c.setStatic(cl, &fairleadv1.SetStaticServiceRequest{Service: cmd.Name})
}

func (c *invocation) setStatic(cl *client, req *fairleadv1.SetStaticServiceRequest) error {
	return show(c, cl.SetStaticService, req, func(m *fairleadv1.SetStaticServiceResponse) {
		c.out.printStaticServices(m.GetService())
	})
}

type staticListCmd struct{}

func (cmd *staticListCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListStaticServicesRequest{}
	return show(c, cl.ListStaticServices, req, func(m *fairleadv1.ListStaticServicesResponse) {
		c.out.printStaticServices(m.GetServices()...)
	})
}

func (p *printer) printStaticServices(all ...*fairleadv1.StaticService) {
	var rows [][]string
	for _, x := range all {
		for _, e := range x.GetEndpoints() {
			rows = append(rows, []string{x.GetService(), e.GetAddress(), orDash(e.GetZone()), e.GetId()})
		}
	}
	p.printTable("SERVICE ADDRESS ZONE INSTANCE", rows)
}
