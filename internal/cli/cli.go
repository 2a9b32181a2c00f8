// Package cli is the command line: it speaks the public API, turns flags into
// requests and answers into text for people or JSON and YAML for programs. It
// holds no rule of the product but how flags merge, which the service package
// says. The roles that run in a process of their own are handed to [Roles].
// Read [Run] and [commands] first; each command has a file of its noun.
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Exit codes.
const (
	ExitDone        = 0
	ExitFailed      = 1 // it failed; a failed deploy leaves what served before serving
	ExitRefused     = 2 // wrong usage, or refused input; nothing was changed
	ExitUnreachable = 3 // the API cannot be reached
	ExitUnknown     = 4 // too little is known to say
)

const exitCodes = "Exit codes: 0 success, 1 failure, 2 invalid input (nothing was changed),\n" +
	"3 API unreachable, 4 inconclusive."

// Env is what a command line runs in.
type Env struct {
	Args           []string  // without the program's name
	Stdin          io.Reader // nil means the process's own
	Stdout, Stderr io.Writer
	Getenv         func(string) string
	Roles          Roles
}

// commands is the whole command line.
type commands struct {
	API    string `name:"api" env:"FAIRLEAD_API" placeholder:"ADDR" help:"Address of the API: HOST:PORT, or the path of a socket. Default: the socket of the data folder, else 127.0.0.1:7700."`
	Data   string `name:"data" env:"FAIRLEAD_DATA" placeholder:"DIR" help:"Data folder. Default: /var/lib/fairlead as root, else $XDG_DATA_HOME/fairlead."`
	Output string `short:"o" name:"output" enum:"table,json,yaml" default:"table" help:"Form of what is printed: ${enum}."`

	ShowVersion kong.VersionFlag `name:"version" help:"Show the version of this program."`

	Deploy   deployCmd   `cmd:"" group:"Deploy" help:"Deploy a service or a new revision."`
	Apply    applyCmd    `cmd:"" group:"Deploy" help:"Create or update services from YAML files."`
	Diff     diffCmd     `cmd:"" group:"Deploy" help:"Show the changes that apply would make."`
	Scale    scaleCmd    `cmd:"" group:"Deploy" help:"Set the number of instances."`
	Restart  restartCmd  `cmd:"" group:"Deploy" help:"Replace a service's instances one at a time."`
	Traffic  trafficCmd  `cmd:"" group:"Deploy" help:"Split traffic between revisions, or set tags."`
	Rollback rollbackCmd `cmd:"" group:"Deploy" help:"Return all traffic to the previous revision."`
	Retry    retryCmd    `cmd:"" group:"Deploy" help:"Retry a failed deploy, rollback or traffic change."`
	Abort    abortCmd    `cmd:"" group:"Deploy" help:"Cancel and undo a rollout, or discard a failed release."`
	Delete   deleteCmd   `cmd:"" group:"Deploy" help:"Stop and delete a service."`

	Get       getCmd       `cmd:"" group:"Inspect" help:"List services, or show one service's configuration."`
	Status    statusCmd    `cmd:"" group:"Inspect" help:"Show a service's rollout, traffic and instances."`
	Explain   explainCmd   `cmd:"" group:"Inspect" help:"Diagnose a service or an instance."`
	Instances instancesCmd `cmd:"" group:"Inspect" help:"List a service's instances and their health."`
	Resolve   resolveCmd   `cmd:"" group:"Inspect" help:"Show the endpoints that clients route to."`
	Logs      logsCmd      `cmd:"" group:"Inspect" help:"Print the output of a service's instances."`
	Events    eventsCmd    `cmd:"" group:"Inspect" help:"List a service's recent events."`

	Rollout  rolloutCmd  `cmd:"" group:"Manage" help:"List revisions, and pause or resume a rollout."`
	Health   healthCmd   `cmd:"" group:"Manage" help:"Show health history, and approve guarded removals."`
	Contract contractCmd `cmd:"" group:"Manage" help:"Configure and test health checking."`
	Policy   policyCmd   `cmd:"" group:"Manage" help:"Configure routing policy and allowed callers."`
	Clients  clientsCmd  `cmd:"" group:"Manage" help:"List a service's clients and their update latency."`
	Source   sourceCmd   `cmd:"" group:"Manage" help:"Register instances that Fairlead does not deploy."`
	Hosts    hostsCmd    `cmd:"" group:"Manage" help:"List, drain and retire hosts."`
	Gateways gatewaysCmd `cmd:"" group:"Manage" help:"List and retire gateways."`
	Cluster  clusterCmd  `cmd:"" group:"Manage" help:"Show the leader and probers, and run outage drills."`
	Token    tokenCmd    `cmd:"" group:"Manage" help:"Create tokens for joining the cluster."`
	Identity identityCmd `cmd:"" group:"Manage" help:"Issue, renew and revoke certificates."`
	Version  versionCmd  `cmd:"" group:"Manage" help:"Print the version."`

	Up      upCmd      `cmd:"" group:"Run" help:"Run a complete cluster in one process."`
	Control controlCmd `cmd:"" group:"Run" help:"Run a control-plane replica."`
	Gateway gatewayCmd `cmd:"" group:"Run" help:"Run a gateway, which proxies requests to instances."`
	Host    hostCmd    `cmd:"" group:"Run" help:"Run a host, which starts and supervises instances."`
	Prober  proberCmd  `cmd:"" group:"Run" help:"Run a prober, which health-checks instances."`
	Agent   agentCmd   `cmd:"" group:"Run" help:"Run an agent, which serves discovery to local programs."`
	Relay   relayCmd   `cmd:"" group:"Run" help:"Run a relay, which distributes views to many clients."`

	Reference referenceCmd `cmd:"" hidden:"" help:"Print the CLI reference as Markdown."`
}

type rolloutCmd struct {
	History revisionsCmd `cmd:"" help:"List a service's revisions."`
	Pause   pauseCmd     `cmd:"" help:"Pause a rollout before its next step."`
	Resume  resumeCmd    `cmd:"" help:"Resume a paused rollout."`
}

type healthCmd struct {
	History historyCmd `cmd:"" help:"List changes in the health of a service's instances."`
	Flaps   flapsCmd   `cmd:"" help:"List flapping and quarantined instances."`
	Guard   guardCmd   `cmd:"" help:"Accept or decline removals that the fraction guard blocked."`
}

type clientsCmd struct {
	List        subscribersCmd `cmd:"" help:"List a service's subscribers and their view versions."`
	Routes      routesCmd      `cmd:"" help:"Show which revisions each gateway and client can still reach."`
	Propagation propagationCmd `cmd:"" help:"Compare update latency with the propagation objectives."`
}

type sourceCmd struct {
	Register registerCmd    `cmd:"" help:"Register an instance and renew its lease until interrupted."`
	Static   externalCmd    `cmd:"" help:"Manage services with a fixed list of endpoints."`
	Diff     diffRuntimeCmd `cmd:"" help:"Compare each source with the registry; exit 1 on a mismatch."`
}

type clusterCmd struct {
	Info    infoCmd    `cmd:"" help:"Show the leader, the store and cluster-wide alerts."`
	Probers probersCmd `cmd:"" help:"List probers and their status."`
	Drill   drillCmd   `cmd:"" help:"Simulate a failure on the running cluster."`
}

// call is one running command line.
type call struct {
	ctx  context.Context
	env  Env
	opts *commands
	out  *printer
}

// exitError ends the command with a code, its text being said already.
type exitError struct{ code int }

func (e exitError) Error() string { return fmt.Sprintf("exit %d", e.code) }

// Run runs one command line and returns its exit code.
func Run(ctx context.Context, env Env) int {
	if env.Stdin == nil {
		env.Stdin = os.Stdin
	}
	var opts commands
	exited := -1
	parser, err := kong.New(&opts,
		kong.Name("fairlead"),
		kong.Vars{"version": thisVersion().String()},
		kong.Writers(env.Stdout, env.Stderr),
		kong.Exit(func(code int) { exited = code }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.Help(printHelp),
	)
	if err != nil {
		return say(env, err)
	}
	if len(env.Args) == 0 {
		env.Args = []string{"--help"}
	}
	kctx, err := parser.Parse(env.Args)
	if exited >= 0 { // help or the version was asked for
		return exited
	}
	if err != nil {
		fmt.Fprintf(env.Stderr, "fairlead: %v\n%s\n", err, usageHint(err, env.Args))
		return ExitRefused
	}
	if opts.Data == "" {
		opts.Data = options.DefaultData(env.Getenv, os.Geteuid())
	}
	if opts.Data, err = filepath.Abs(opts.Data); err != nil { // it is printed for other terminals, and kept on disk
		return say(env, fmt.Errorf("cannot find the data folder: %w", err))
	}
	c := &call{ctx: ctx, env: env, opts: &opts, out: newPrinter(env, opts.Output)}
	return say(env, c.run(kctx))
}

// run runs the selected command. If its Run method takes a *client, the API is dialled first.
// Commands that validate local input before connecting call dial themselves.
func (c *call) run(kctx *kong.Context) error {
	var cl *client
	var dialErr error
	err := kctx.BindToProvider(func() (*client, error) {
		cl, dialErr = c.dial()
		return cl, dialErr
	})
	if err != nil {
		return err
	}
	err = kctx.Run(c)
	if cl != nil {
		cl.close()
	}
	return cmp.Or(dialErr, err) // kong prefixes a provider's error with its Go type
}

// say tells an error and what to do about it, and returns the exit code.
func say(env Env, err error) int {
	if err == nil {
		return ExitDone
	}
	if exit, ok := errors.AsType[exitError](err); ok {
		return exit.code
	}
	fmt.Fprintln(env.Stderr, "fairlead: "+plain(err.Error()))
	hint := errcode.HintOf(err)
	if input, ok := errors.AsType[*naming.InputError](err); ok {
		hint = input.Hint
	}
	if hint != "" {
		fmt.Fprintln(env.Stderr, "  "+plain(hint))
	}
	return exitCode(err)
}

func exitCode(err error) int {
	if _, ok := errors.AsType[*naming.InputError](err); ok {
		return ExitRefused
	}
	if unreachable(err) {
		return ExitUnreachable
	}
	switch errcode.CodeOf(err) {
	case errcode.Invalid, errcode.NotFound, errcode.Conflict, errcode.Exists, errcode.Forbidden, errcode.Unauthenticated:
		return ExitRefused
	}
	return ExitFailed
}

// usageHint says what to do about a command line that cannot be read.
func usageHint(err error, args []string) string {
	help := "fairlead"
	var wrong *kong.ParseError
	if errors.As(err, &wrong) && wrong.Context != nil {
		node := wrong.Context.Selected()
		for node != nil && !slices.Contains(args, node.Name) { // a command that goes without saying
			node = node.Parent
		}
		if node != nil {
			help = node.FullPath()
		}
	}
	at := slices.Index(args, "deploy")
	if at < 0 || slices.Contains(args, "--") {
		return nameless(wrong) + fmt.Sprintf("Try `%s --help`.", help)
	}
	// The first two words after deploy are taken for the name and the program.
	words := 0
	for i, a := range args[at+1:] {
		if strings.HasPrefix(a, "-") {
			break
		}
		if words++; words == 2 {
			i += at + 1
			return "  the command stands after --: fairlead " + manifest.ShellQuote(args[:i]) + " -- " + manifest.ShellQuote(args[i:])
		}
	}
	return "Try `fairlead deploy --help`; the command, if you give one, stands after --."
}

// nameless says how to find the name that a command was not given; empty where
// that is not what is wrong.
func nameless(wrong *kong.ParseError) string {
	if wrong == nil || wrong.Context == nil || wrong.Context.Selected() == nil {
		return ""
	}
	node := wrong.Context.Selected()
	if len(node.Positional) == 0 || !strings.Contains(wrong.Error(), "<"+node.Positional[0].Name+">") {
		return ""
	}
	for what, lists := range map[string]string{"service": "get", "gateway": "gateways", "host": "hosts"} {
		if node.Positional[0].Tag.Get("noun") == what {
			return fmt.Sprintf("Name the %s: %s NAME; `fairlead %s` lists them. ", what, node.FullPath(), lists)
		}
	}
	return ""
}

// isTerminal says whether w shows to a person.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// dashed says whether "--" stands on the command line.
func (c *call) dashed() bool { return slices.Contains(c.env.Args, "--") }

func joinLines(lines []string, indent string) string {
	return indent + strings.Join(lines, "\n"+indent)
}
