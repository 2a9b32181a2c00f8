package cli

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rbac"
)

type userCmd struct {
	Add    userAddCmd    `cmd:"" help:"Create a user and print its first token."`
	List   userListCmd   `cmd:"" default:"1" help:"List users and their roles."`
	Update userUpdateCmd `cmd:"" help:"Change a user's roles."`
	Remove userRemoveCmd `cmd:"" help:"Remove a user and its tokens, or end an OIDC user's sessions."`
	Token  userTokenCmd  `cmd:"" help:"Create, list and revoke users' tokens."`
	OIDC   userOIDCCmd   `cmd:"" name:"oidc" help:"Let users log in with an OpenID Connect provider."`
}

type userTokenCmd struct {
	Create userTokenCreateCmd `cmd:"" help:"Create another token for a user."`
	List   userTokenListCmd   `cmd:"" help:"List tokens and OIDC sessions."`
	Revoke userTokenRevokeCmd `cmd:"" help:"Revoke a token or an OIDC session, and close its streams."`
}

type grantFlags struct {
	Role     string   `name:"role" required:"" placeholder:"ROLE" help:"One of viewer, deployer, operator and admin."`
	Services []string `name:"service" sep:"none" placeholder:"PATTERN" help:"Limit the role to these services, such as 'payments-*'. Repeatable."`
	Owners   []string `name:"owner" sep:"none" placeholder:"OWNER" help:"Limit the role to the services of this owner. Repeatable."`
	Domains  []string `name:"domain" sep:"none" placeholder:"DOMAIN" help:"Limit new host names to this domain, and keep other limited roles out of it. Repeatable."`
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
	TTL   positiveDuration `name:"ttl" placeholder:"DURATION" default:"30d" help:"Lifetime of the token, at most 366d. Default: ${default}."`
	Quiet bool             `short:"q" name:"quiet" help:"Print only the token."`
}

func (f newTokenFlags) print(c *invocation, heading string, issued *pb.IssuedToken) {
	if f.Quiet {
		c.out.line("%s", issued.GetToken())
		return
	}
	url, info := loginURL(c, issued.GetApiUrl()), issued.GetInfo()
	c.out.line("%s\nToken %s expires at %s and is not shown again:\n\n  %s\n", heading, info.GetId(), formatTimeToMinute(info.GetExpireTime()), issued.GetToken())
	c.out.line("To log in, run this command and paste the token:\n\n  fairlead login %s --token-stdin\n", url)
	c.out.line("In CI, set FAIRLEAD_API=%s and FAIRLEAD_TOKEN instead.", url)
}

// loginURL returns the URL by which this command reached the API, or else the advertised one.
func loginURL(c *invocation, advertised string) string {
	if t, _ := selectTarget(c); t != nil {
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
	req := &pb.CreateUserRequest{Name: cmd.Name, Grants: cmd.grants(), Ttl: durationpb.New(time.Duration(cmd.TTL))}
	return callAndPrint(c, cl.users.CreateUser, req, func(m *pb.CreateUserResponse) {
		cmd.print(c, fmt.Sprintf("user %s created: %s", cmd.Name, grantsText(req.GetGrants())), m.GetIssued())
	})
}

type userListCmd struct{}

func (cmd *userListCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.users.ListUsers, &pb.ListUsersRequest{}, func(m *pb.ListUsersResponse) {
		if len(m.GetUsers()) == 0 {
			c.out.line("No users. Create one with `fairlead user add`.")
			return
		}
		var rows [][]string
		for _, u := range m.GetUsers() {
			active := 0
			var last *timestamppb.Timestamp
			for _, t := range u.GetTokens() {
				if t.GetState() != pb.UserToken_STATE_ACTIVE {
					continue
				}
				if active++; t.GetExpireTime().AsTime().After(last.AsTime()) {
					last = t.GetExpireTime()
				}
			}
			rows = append(rows, []string{u.GetName(), grantsText(u.GetGrants()), strconv.Itoa(active), formatTimeToMinute(last)})
		}
		c.out.printTable("NAME ROLES ACTIVE-TOKENS ACCESS-UNTIL", rows)
	})
}

type userUpdateCmd struct {
	Name string `arg:"" help:"Name of the user."`
	grantFlags
	Add bool `name:"add" help:"Keep the user's other roles instead of replacing them."`
}

func (cmd *userUpdateCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.users.UpdateUser, &pb.UpdateUserRequest{Name: cmd.Name, Grants: cmd.grants(), Add: cmd.Add}, func(m *pb.UpdateUserResponse) {
		c.out.line("user %s updated: %s", cmd.Name, grantsText(m.GetGrants()))
	})
}

type userRemoveCmd struct {
	Name string `arg:"" help:"Name of the user."`
}

func (cmd *userRemoveCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.users.DeleteUser, &pb.DeleteUserRequest{Name: cmd.Name}, func(*pb.DeleteUserResponse) {
		if strings.HasPrefix(cmd.Name, "oidc:") {
			c.out.line("The sessions of %s are revoked. To prevent another login, remove the user from the groups at the provider.", cmd.Name)
			return
		}
		c.out.line("user %s removed; its tokens are revoked", cmd.Name)
	})
}

type userTokenCreateCmd struct {
	User        string `arg:"" help:"Name of the user."`
	Description string `name:"description" placeholder:"TEXT" help:"Where the token is used."`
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
	return callAndPrint(c, cl.users.ListUsers, &pb.ListUsersRequest{Name: cmd.User}, func(m *pb.ListUsersResponse) {
		var rows [][]string
		for _, u := range m.GetUsers() {
			for _, t := range u.GetTokens() {
				state := strings.ToLower(strings.TrimPrefix(t.GetState().String(), "STATE_"))
				rows = append(rows, []string{u.GetName(), t.GetId(), state, formatTimeToMinute(t.GetExpireTime()), orDash(t.GetCreatedBy()), orDash(t.GetDescription())})
			}
		}
		if len(rows) == 0 {
			c.out.line("No tokens. Create a user with `fairlead user add`.")
			return
		}
		c.out.printTable("USER ID STATE EXPIRES CREATED-BY DESCRIPTION", rows)
	})
}

type userTokenRevokeCmd struct {
	User string `arg:"" help:"Name of the user."`
	ID   string `arg:"" name:"id" help:"ID of the token, which is also its second dot-separated part."`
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
