package cli

import (
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

type getCmd struct {
	Name    string `arg:"" optional:"" noun:"service" help:"Name of the service; all services when it is left out."`
	ShowEnv bool   `name:"show-env" help:"Show the values of environment variables too."`
}

func (cmd *getCmd) Run(c *call, cl *client) error {
	if cmd.Name == "" {
		return c.getAll(cl)
	}
	resp, err := cl.GetService(c.ctx, connect.NewRequest(&fairleadv1.GetServiceRequest{Service: cmd.Name}))
	if err != nil {
		return remote(err)
	}
	s := resp.Msg.GetService()
	if !cmd.ShowEnv {
		s = hideEnv(s)
	}
	if !c.out.table() {
		return c.out.message(s)
	}
	plainFields(s)
	c.out.service(s)
	status, err := cl.GetStatus(c.ctx, connect.NewRequest(&fairleadv1.GetStatusRequest{Service: cmd.Name}))
	if err != nil {
		return remote(err)
	}
	plainFields(status.Msg)
	c.out.line("%-16s %s", "health", healthText(status.Msg.GetHealth()))
	return nil
}

// hideEnv is s with the names of its environment and not the values.
func hideEnv(s *fairleadv1.Service) *fairleadv1.Service {
	out := proto.CloneOf(s)
	for k := range out.GetTemplate().GetEnv() {
		out.Template.Env[k] = manifest.Redacted
	}
	return out
}

func (c *call) getAll(cl *client) error {
	req := &fairleadv1.ListServicesRequest{}
	return show(c, cl.ListServices, req, func(m *fairleadv1.ListServicesResponse) {
		if len(m.GetServices()) == 0 {
			c.out.line("There are no services yet: `fairlead deploy NAME -- COMMAND` makes one.")
			return
		}
		var rows [][]string
		for _, s := range m.GetServices() {
			rows = append(rows, []string{
				s.GetService(), healthState(s.GetHealth()), orDash(s.GetRevision()), healthCount(s.GetHealth()),
				orDash(s.GetRollout()), orDash(s.GetSource()), orDash(s.GetUrl()),
			})
		}
		c.out.rows("SERVICE HEALTH REVISION HEALTHY ROLLOUT SOURCE URL", rows)
	})
}

// service prints the desired document.
func (p *printer) service(s *fairleadv1.Service) {
	rows := append([][2]string{
		{"service", s.GetService()},
		{"generation", fmt.Sprintf("%d, by %s at %s", s.GetGeneration(), orDash(s.GetBy()), clock(s.GetAt()))},
	}, manifest.Fields(s)...)
	if s.GetDeleted() {
		rows = append(rows, [2]string{"deleted", "it is being torn down"})
	}
	if s.GetPaused() {
		rows = append(rows, [2]string{"paused", "it goes on by: fairlead rollout resume " + s.GetService()})
	}
	for _, r := range rows {
		if r[1] != "" {
			p.line("%-16s %s", r[0], r[1])
		}
	}
}
