package cli

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type tokenCmd struct {
	Create tokenCreateCmd `cmd:"" help:"Create a single-use join token."`
}

type tokenCreateCmd struct {
	Role string        `name:"role" required:"" placeholder:"ROLE" help:"Role that the token grants: host, gateway, prober, relay, agent or caller."`
	Name string        `name:"name" help:"Restrict the token to this member name. Default: any name."`
	TTL  time.Duration `name:"ttl" default:"1h" placeholder:"D" help:"Time until the token expires. Default: ${default}."`
}

func (cmd *tokenCreateCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.CreateTokenRequest{Role: cmd.Role, Name: cmd.Name, Ttl: durationpb.New(cmd.TTL)}
	return show(c, cl.admin.CreateToken, req, func(m *fairleadv1.CreateTokenResponse) {
		c.out.line("%s", m.GetToken())
	})
}
