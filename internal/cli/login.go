package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"time"

	"golang.org/x/term"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/openid"
)

// loginTimeout is how long a user has to log in at the OIDC provider.
const loginTimeout = 10 * time.Minute

type loginCmd struct {
	URL           string `arg:"" optional:"" help:"Address of the API, such as https://fairlead.example.com:7700, or ssh://root@HOST. Default: that of the current context."`
	Name          string `placeholder:"CONTEXT" help:"Name under which to save the context. Default: the existing context for the URL, or the host name."`
	TokenStdin    bool   `xor:"method" help:"Read a token from standard input instead of logging in with OIDC."`
	Device        bool   `xor:"method" help:"Log in with a browser on another machine."`
	CAFingerprint string `name:"ca-fingerprint" placeholder:"HEX" help:"The cluster CA's fingerprint, from 'fairlead get oidc-provider'. Tokens contain it."`
	CAFile        string `name:"ca-file" placeholder:"FILE" help:"CA certificate of the cluster, or of a proxy in front of it."`
	CallbackPort  uint16 `placeholder:"PORT" help:"Local port for the provider's redirect, if the provider requires a fixed one."`
}

func (cmd *loginCmd) Run(c *invocation) error {
	if isSSH(cmd.URL) {
		return cmd.loginThroughSSH(c)
	}
	t, err := cmd.target(c)
	if err != nil {
		return err
	}
	if cmd.TokenStdin {
		err = readToken(c.env, t)
	} else {
		err = cmd.loginWithOIDC(c, t)
	}
	if err != nil {
		return err
	}
	name := t.context
	t.context = "" // it is not saved yet
	cl, err := dialTarget(c, t)
	if err != nil {
		return err
	}
	defer cl.close()
	resp, err := cl.users.WhoAmI(c.ctx, &pb.WhoAmIRequest{})
	if err != nil {
		return apiError(err)
	}
	t.context, t.User = name, resp.GetName()
	if err := saveContext(c, t); err != nil {
		return err
	}
	defer warnIfContextIsOverridden(c.env)
	return printMessage(c.out, resp, func(m *pb.WhoAmIResponse) {
		c.out.line("Logged in to %s as %s (%s) until %s.", t.URL, m.GetName(), grantsText(m.GetGrants()), formatTimeToMinute(m.GetExpireTime()))
		c.out.line("The current context is %s. For the cluster on this machine, run `fairlead auth context use local`.", name)
	})
}

var fingerprintPattern = regexp.MustCompile(`^[0-9a-f]{32}([0-9a-f]{32})?$`)

// target returns the cluster to log in to, without a token.
func (cmd *loginCmd) target(c *invocation) (*target, error) {
	config, err := readConfig(c.env)
	if err != nil {
		return nil, err
	}
	t := &target{context: cmp.Or(cmd.Name, c.opts.Context)}
	if api := cmp.Or(cmd.URL, c.opts.API); api != "" {
		if t.URL, err = apiURL(api); err != nil {
			return nil, err
		}
		t.context = cmp.Or(t.context, config.nameFor(t.URL))
	} else if t.context = cmp.Or(t.context, config.Current); config.Contexts[t.context] != nil {
		t.URL = config.Contexts[t.context].URL
	} else {
		return nil, errcode.New(errcode.Invalid, "run `fairlead auth login https://HOST:PORT`; a cluster on this machine needs no login",
			"the address of the API is required")
	}
	if isSSH(t.URL) {
		return nil, errcode.New(errcode.Invalid, "to log in as a user, run: fairlead auth login https://HOST:PORT", "context %s uses SSH, and needs no login", t.context)
	}
	if t.context == localContext || identity.CheckName(t.context) != nil {
		return nil, errcode.New(errcode.Invalid, "use --name with letters, digits, dots and dashes, other than \"local\"", "invalid context name %q", t.context)
	}
	if saved := config.Contexts[t.context]; saved != nil && saved.URL == t.URL {
		t.serverTrust = saved.serverTrust
	}
	if cmd.TokenStdin || cmd.CAFile != "" || cmd.CAFingerprint != "" { // the cluster may have been replaced
		t.serverTrust = serverTrust{CA: t.CA}
	}
	if cmd.CAFingerprint != "" {
		if !fingerprintPattern.MatchString(cmd.CAFingerprint) {
			return nil, errcode.New(errcode.Invalid, "copy the 32 hexadecimal digits from `fairlead get oidc-provider`",
				"invalid --ca-fingerprint %q", cmd.CAFingerprint)
		}
		t.serverTrust = serverTrust{CAFingerprints: []string{identity.ShortFingerprint(cmd.CAFingerprint)}}
	}
	return t, t.readCAFile(cmp.Or(cmd.CAFile, c.env.Getenv("FAIRLEAD_CA_FILE")))
}

// nameFor returns the name of a context for api, or a new name that is derived from api.
func (c *userConfig) nameFor(api string) (found string) {
	for name, saved := range c.Contexts {
		if saved.URL == api && (found == "" || name == c.Current || name < found && found != c.Current) {
			found = name
		}
	}
	if found != "" {
		return found
	}
	u, _ := url.Parse(api) // validated by apiURL
	name := strings.Trim(strings.ReplaceAll(u.Hostname(), ":", "-"), "-")
	if c.Contexts[name] != nil {
		name += "-" + cmp.Or(u.Port(), "443")
	}
	return name
}

func readToken(env Env, t *target) (err error) {
	var token []byte
	if f, ok := env.Stdin.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		fmt.Fprint(env.Stderr, "Token: ")
		token, err = term.ReadPassword(int(f.Fd()))
		fmt.Fprintln(env.Stderr)
	} else {
		token, err = io.ReadAll(io.LimitReader(env.Stdin, 4096))
	}
	if err != nil {
		return fmt.Errorf("cannot read the token: %w", err)
	}
	return t.setToken(string(token))
}

// loginWithOIDC obtains an ID token from the cluster's provider and exchanges it for t's token.
func (cmd *loginCmd) loginWithOIDC(c *invocation, t *target) error {
	cl, err := dialTarget(c, &target{savedContext: t.savedContext})
	if err != nil {
		return err
	}
	defer cl.close()
	m, err := cl.login.GetLoginParameters(c.ctx, &pb.GetLoginParametersRequest{})
	if err != nil {
		return apiError(err)
	}
	provider := openid.Provider{Issuer: m.GetIssuer(), ClientID: m.GetClientId(), Scopes: m.GetScopes(), CA: m.GetCaPem()}
	ctx, cancel := context.WithTimeout(c.ctx, loginTimeout)
	defer cancel()
	var idToken string
	if cmd.Device {
		idToken, err = provider.DeviceLogin(ctx, func(url, code string) {
			fmt.Fprintf(c.env.Stderr, "Open this page on any device, and enter or confirm the code %s:\n\n  %s\n\n", sanitize(code), sanitize(url))
		})
	} else {
		idToken, err = provider.BrowserLogin(ctx, int(cmd.CallbackPort), func(url string) {
			fmt.Fprintf(c.env.Stderr, "Log in with your browser. If this machine has none, use --device instead.\n\n  %s\n\n", sanitize(url))
			openBrowser(c.env, url)
		})
	}
	if err != nil {
		return err
	}
	resp, err := cl.login.Login(c.ctx, &pb.LoginRequest{IdToken: idToken})
	if err != nil {
		return apiError(err)
	}
	return t.setToken(resp.GetIssued().GetToken())
}

// openBrowser ignores failures, because the URL has also been printed.
func openBrowser(env Env, url string) {
	browser := exec.Command("xdg-open", url)
	switch {
	case env.Getenv("BROWSER") != "":
		browser = exec.Command(env.Getenv("BROWSER"), url)
	case runtime.GOOS == "darwin":
		browser = exec.Command("open", url)
	case runtime.GOOS == "windows":
		browser = exec.Command("rundll32", "url.dll,FileProtocolHandler", url)
	}
	if browser.Start() == nil {
		go browser.Wait()
	}
}

type logoutCmd struct {
	Revoke bool `help:"Also revoke a token that was given to --token-stdin. An OIDC session is always revoked."`
}

// Run forgets the token even if it cannot be revoked.
func (cmd *logoutCmd) Run(c *invocation) error {
	config, err := readConfig(c.env)
	if err != nil {
		return err
	}
	name := cmp.Or(c.opts.Context, config.Current, localContext)
	if name == localContext {
		return errcode.New(errcode.Invalid, "select a context with --context; see `fairlead auth context list`", "the local context has no login")
	}
	saved, err := config.find(name)
	if err != nil {
		return err
	}
	if isSSH(saved.URL) {
		return errcode.New(errcode.Invalid, "to forget it, run: fairlead auth context delete "+name, "context %s uses SSH, and has no login", name)
	}
	var revokeErr error
	revoke := cmd.Revoke || strings.HasPrefix(saved.User, "oidc:")
	if revoke && saved.Token != "" {
		revokeErr = revokeOwnToken(c, &target{savedContext: *saved})
	}
	err = updateConfig(c.env, func(config *userConfig) error {
		if current := config.Contexts[name]; current != nil {
			current.User, current.Token = "", ""
		}
		return nil
	})
	switch {
	case err != nil:
		return err
	case revokeErr != nil:
		return errcode.New(errcode.Unavailable, "it stays valid until it expires, or an admin runs `fairlead auth token revoke`",
			"the token was deleted from this machine, but not revoked: %w", revokeErr)
	case revoke || saved.Token == "":
		c.out.line("Logged out of %s.", name)
	default:
		c.out.line("Logged out of %s. The token was deleted from this machine, but not revoked.", name)
	}
	return nil
}

func revokeOwnToken(c *invocation, t *target) error {
	cl, err := dialTarget(c, t)
	if err != nil {
		return err
	}
	defer cl.close()
	_, err = cl.users.Logout(c.ctx, &pb.LogoutRequest{})
	if err = apiError(err); errors.Is(err, errcode.Unauthenticated) && !isUnreachable(err) {
		return nil // it has already ended
	}
	return err
}

type whoamiCmd struct{}

func (cmd *whoamiCmd) Run(c *invocation, cl *client) error {
	t, err := selectTarget(c)
	if err != nil {
		return err
	}
	return callAndPrint(c, cl.users.WhoAmI, &pb.WhoAmIRequest{}, func(m *pb.WhoAmIResponse) {
		c.out.line("User:        %s", m.GetName())
		c.out.line("Roles:       %s", grantsText(m.GetGrants()))
		c.out.line("Credential:  %s", map[pb.WhoAmIResponse_Method]string{
			pb.WhoAmIResponse_METHOD_LOCAL_SOCKET: "local socket",
			pb.WhoAmIResponse_METHOD_CERTIFICATE:  "operator certificate",
			pb.WhoAmIResponse_METHOD_TOKEN:        "token " + m.GetTokenId(),
			pb.WhoAmIResponse_METHOD_OIDC:         "OIDC session " + m.GetTokenId(),
		}[m.GetMethod()])
		if expires := m.GetExpireTime(); expires != nil {
			c.out.line("Expires:     %s, in %s", formatTimeToMinute(expires), formatDuration(time.Until(expires.AsTime())))
		}
		switch {
		case t == nil:
			c.out.line("API:         %s", cmp.Or(c.opts.API, c.opts.Data))
		case t.context == "":
			c.out.line("API:         %s (FAIRLEAD_TOKEN)", t.URL)
		default:
			c.out.line("API:         %s (context %s)", t.URL, t.context)
		}
	})
}
