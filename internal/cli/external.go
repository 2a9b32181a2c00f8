package cli

import (
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type externalCmd struct {
	Set    externalSetCmd    `cmd:"" help:"Declare the endpoints of somebody else's service: all of them."`
	List   externalListCmd   `cmd:"" help:"List what is declared."`
	Delete externalDeleteCmd `cmd:"" help:"Take a declaration back."`
}

type externalSetCmd struct {
	Name      string   `arg:"" noun:"service" help:"Name of the service."`
	Endpoints []string `name:"endpoint" required:"" sep:"none" placeholder:"ADDRESS[,ZONE]" help:"HOST:PORT or a URL, and the zone it stands in. May be repeated."`
}

func (cmd *externalSetCmd) Run(c *call, cl *client) error {
	req := &fairleadv1.SetExternalRequest{Service: cmd.Name}
	for _, e := range cmd.Endpoints {
		address, zone, _ := strings.Cut(e, ",")
		req.Endpoints = append(req.Endpoints, &fairleadv1.ExternalEndpoint{Address: address, Zone: zone})
	}
	return c.setExternal(cl, req)
}

type externalDeleteCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *externalDeleteCmd) Run(c *call, cl *client) error {
	return c.setExternal(cl, &fairleadv1.SetExternalRequest{Service: cmd.Name})
}

func (c *call) setExternal(cl *client, req *fairleadv1.SetExternalRequest) error {
	return show(c, cl.SetExternal, req, func(m *fairleadv1.SetExternalResponse) {
		c.out.tellExternals(m.GetExternal())
	})
}

type externalListCmd struct{}

func (cmd *externalListCmd) Run(c *call, cl *client) error {
	req := &fairleadv1.ListExternalsRequest{}
	return show(c, cl.ListExternals, req, func(m *fairleadv1.ListExternalsResponse) {
		c.out.tellExternals(m.GetExternals()...)
	})
}

func (p *printer) tellExternals(all ...*fairleadv1.External) {
	var rows [][]string
	for _, x := range all {
		for _, e := range x.GetEndpoints() {
			rows = append(rows, []string{x.GetService(), e.GetAddress(), orDash(e.GetZone()), e.GetId()})
		}
	}
	p.rows("SERVICE ADDRESS ZONE INSTANCE", rows)
}
