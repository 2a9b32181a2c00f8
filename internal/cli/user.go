package cli

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

type userTokenCmd struct {
	Create userTokenCreateCmd `cmd:"" help:"Create another token for a user."`
	List   userTokenListCmd   `cmd:"" help:"List tokens and OIDC sessions."`
	Revoke userTokenRevokeCmd `cmd:"" help:"Revoke a token or an OIDC session, and close its streams."`
}

type grantFlags struct {
	Role     string   `required:"" placeholder:"ROLE" help:"One of viewer, deployer, operator and admin."`
	Services []string `name:"service" sep:"none" placeholder:"PATTERN" help:"Limit the role to these services, such as 'payments-*'. Repeatable."`
	Owners   []string `name:"owner" sep:"none" placeholder:"OWNER" help:"Limit the role to the services of this owner. Repeatable."`
	Domains  []string `name:"domain" sep:"none" placeholder:"DOMAIN" help:"Limit new host names to this domain, and keep other limited roles out. Repeatable."`
}

func (f grantFlags) grants() []*pb.RoleGrant {
	return []*pb.RoleGrant{{Role: f.Role, Services: f.Services, Owners: f.Owners, Domains: f.Domains}}
}

func grantsText(grants []*pb.RoleGrant) string {
	var parts []string
	for _, g := range grants {
		parts = append(parts, rbac.Grant{Role: rbac.Role(g.GetRole()), Services: g.GetServices(), Owners: g.GetOwners(), Domains: g.GetDomains()}.String())
	}
	return orDash(strings.Join(parts, "; "))
}

type newTokenFlags struct {
	TTL   positiveDuration `placeholder:"DURATION" default:"30d" help:"Lifetime of the token, at most 366d."`
	Quiet bool             `short:"q" help:"Print only the token."`
}

func (f newTokenFlags) print(c *invocation, heading string, issued *pb.IssuedToken) {
	if f.Quiet {
		c.out.line("%s", issued.GetToken())
		return
	}
	url, info := loginURL(c, issued.GetApiUrl()), issued.GetInfo()
	c.out.line("%s\nToken %s expires at %s and is not shown again:\n\n  %s\n",
		heading, info.GetId(), formatTimeToMinute(info.GetExpireTime()), issued.GetToken())
	c.out.line("To log in, run this command and paste the token:\n\n  fairlead auth login %s --token-stdin\n", url)
	c.out.line("In CI, set FAIRLEAD_API=%s and FAIRLEAD_TOKEN instead.", url)
}

// loginURL returns the URL by which this command reached the API, or else the advertised one.
func loginURL(c *invocation, advertised string) string {
	if t, _ := selectTarget(c); t != nil && !isSSH(t.URL) {
		return t.URL
	}
	if _, isSocket := socketPath(c.opts.API); isSocket {
		return advertised
	}
	url, _ := apiURL(c.opts.API)
	return cmp.Or(url, advertised)
}

type userAddCmd struct {
	Name string `arg:"" help:"Name of the person or automated system."`
	grantFlags
	newTokenFlags
}

func (cmd *userAddCmd) Run(c *invocation, cl *client) error {
	if cmd.TTL > positiveDuration(366*24*time.Hour) {
		return errcode.New(errcode.Invalid, "use a value such as --ttl 90d", "a token's lifetime must be at most 366 days")
	}
	user := apikind.New(cmd.Name, &pb.UserSpec{Grants: cmd.grants()})
	user.Version = new(uint64(0))
	if _, err := cl.ApplyResources(c.ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{user}}); errors.Is(apiError(err), errcode.Conflict) {
		return errcode.New(errcode.Exists, fmt.Sprintf("change it with `fairlead set user/%s`, or run `fairlead auth token create %[1]s`", cmd.Name),
			"user %s already exists", cmd.Name)
	} else if err != nil {
		return apiError(err)
	}
	req := &pb.CreateUserTokenRequest{User: cmd.Name, Ttl: durationpb.New(time.Duration(cmd.TTL))}
	return callAndPrint(c, cl.users.CreateUserToken, req, func(m *pb.CreateUserTokenResponse) {
		cmd.print(c, fmt.Sprintf("user %s created: %s", cmd.Name, grantsText(cmd.grants())), m.GetIssued())
	})
}

type userTokenCreateCmd struct {
	User        string `arg:"" help:"Name of the user."`
	Description string `placeholder:"TEXT" help:"Where the token is used."`
	newTokenFlags
}

func (cmd *userTokenCreateCmd) Run(c *invocation, cl *client) error {
	req := &pb.CreateUserTokenRequest{User: cmd.User, Description: cmd.Description, Ttl: durationpb.New(time.Duration(cmd.TTL))}
	return callAndPrint(c, cl.users.CreateUserToken, req, func(m *pb.CreateUserTokenResponse) {
		cmd.print(c, "token created for user "+cmd.User, m.GetIssued())
	})
}

type userTokenListCmd struct {
	User string `arg:"" optional:"" help:"Name of the user. Default: all users."`
}

func (cmd *userTokenListCmd) Run(c *invocation, cl *client) error {
	users, err := c.listResources(cl, ref{apikind.For(&pb.UserSpec{}), cmd.User})
	if err != nil {
		return err
	}
	return printMessage(c.out, &pb.ListResourcesResponse{Resources: users}, func(m *pb.ListResourcesResponse) {
		var rows [][]string
		for _, u := range m.GetResources() {
			for _, t := range u.GetUserStatus().GetTokens() {
				state := strings.ToLower(strings.TrimPrefix(t.GetState().String(), "STATE_"))
				rows = append(rows, []string{
					u.GetName(), t.GetId(), state, formatTimeToMinute(t.GetExpireTime()),
					orDash(t.GetCreatedBy()), orDash(t.GetDescription()),
				})
			}
		}
		if len(rows) == 0 {
			c.out.line("No tokens. Create a user with `fairlead auth add-user`.")
			return
		}
		c.out.printTable("USER ID STATE EXPIRES CREATED-BY DESCRIPTION", rows)
	})
}

type userTokenRevokeCmd struct {
	User string `arg:"" help:"Name of the user."`
	ID   string `arg:"" help:"ID of the token, which is also its second dot-separated part."`
}

func (cmd *userTokenRevokeCmd) Run(c *invocation, cl *client) error {
	id := cmd.ID
	if parts := strings.Split(id, "."); len(parts) > 1 { // a whole token must not reach the audit log
		id = parts[1]
	}
	return callAndPrint(c, cl.users.RevokeUserToken, &pb.RevokeUserTokenRequest{User: cmd.User, Id: id}, func(*pb.RevokeUserTokenResponse) {
		c.out.line("token %s of user %s revoked", id, cmd.User)
	})
}
