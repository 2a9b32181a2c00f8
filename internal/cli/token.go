package cli

import (
	"time"

	"connectrpc.com/connect"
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
	resp, err := cl.admin.CreateToken(c.ctx, connect.NewRequest(&fairleadv1.CreateTokenRequest{Role: cmd.Role, Name: cmd.Name, Ttl: durationpb.New(cmd.TTL)}))
	if err != nil {
		return apiError(err)
	}
	if !c.out.isTable() {
		return c.out.printProto(resp.Msg)
	}
	c.out.line("%s", resp.Msg.GetToken())
	return nil
}
