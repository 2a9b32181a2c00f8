// Package cli implements the fairlead command. It translates flags into API requests and prints the
// responses as text, JSON or YAML. Commands that start a server delegate to [Roles].
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Exit codes.
const (
	ExitOK           = 0
	ExitFailed       = 1 // after a failed deploy, the previous revision keeps serving
	ExitInvalid      = 2 // invalid usage or rejected input; nothing was changed
	ExitUnreachable  = 3
	ExitInconclusive = 4 // not enough data for a result
)

const exitCodesHelp = "Exit codes: 0 success, 1 failure, 2 invalid input (nothing was changed),\n" +
	"3 API unreachable, 4 inconclusive or partly done."

// Env provides the arguments, I/O streams and environment for [Run].
type Env struct {
	Args           []string  // excluding the program name
	Stdin          io.Reader // nil means os.Stdin
	Stdout, Stderr io.Writer
	Getenv         func(string) string
	Roles          Roles // nil in a client-only build
}

// commands defines the global flags and the command tree.
type commands struct {
	API     string `env:"FAIRLEAD_API" placeholder:"ADDR" help:"API address, as HOST:PORT, an https:// or ssh:// URL, or a socket path. Default: the current context, then the socket in the data directory, then 127.0.0.1:7700."`
	Data    string `env:"FAIRLEAD_DATA" placeholder:"DIR" help:"Data directory. Default: /var/lib/fairlead for root, otherwise $XDG_DATA_HOME/fairlead."`
	Context string `placeholder:"NAME" help:"Use this context instead of the current one or the environment variables. See 'fairlead auth context list'."`
	Output  string `short:"o" enum:"table,json,yaml" default:"table" help:"Output format: ${enum}."`

	ShowVersion bool `name:"version" help:"Print the version."`

	Deploy   deployCmd   `cmd:"" group:"Deploy" help:"Deploy a service or worker pool, or a new revision."`
	Init     initCmd     `cmd:"" group:"Deploy" help:"Write a Dockerfile for a Node.js, Python, Go, Ruby or static project."`
	Scale    scaleCmd    `cmd:"" group:"Deploy" help:"Set the number of instances, or the range for autoscaling."`
	Restart  restartCmd  `cmd:"" group:"Deploy" help:"Replace the instances of a service or pool one at a time."`
	Rollback rollbackCmd `cmd:"" group:"Deploy" help:"Return all traffic to the previous revision."`
	Traffic  trafficCmd  `cmd:"" group:"Deploy" help:"Split traffic between revisions, or set tags."`
	Promote  promoteCmd  `cmd:"" group:"Deploy" help:"Move a canary to its next step, or to all traffic."`
	Retry    retryCmd    `cmd:"" group:"Deploy" help:"Retry a failed deploy, rollback or traffic change."`
	Abort    abortCmd    `cmd:"" group:"Deploy" help:"Cancel and undo a rollout, or discard a failed release."`
	Rollout  rolloutCmd  `cmd:"" group:"Deploy" help:"Follow, pause or resume a rollout, and list revisions."`
	Secret   secretCmd   `cmd:"" group:"Deploy" help:"Store passwords and keys for services."`
	Volume   volumeCmd   `cmd:"" group:"Deploy" help:"List, export, import and delete volumes."`
	Job      jobCmd      `cmd:"" group:"Deploy" help:"Run tasks to completion, on request or on a schedule."`
	Queue    queueCmd    `cmd:"" group:"Deploy" help:"Publish and inspect the tasks that worker pools run."`

	Get         getCmd         `cmd:"" group:"Inspect" help:"List workloads or another kind, or show the configuration of one."`
	Status      statusCmd      `cmd:"" group:"Inspect" help:"Show the state of a service, pool, job, run or other resource."`
	Logs        logsCmd        `cmd:"" group:"Inspect" help:"Print the output of a service, pool, job or run."`
	Top         topCmd         `cmd:"" group:"Inspect" help:"Show a service's requests, errors and latency, by path and by caller."`
	Tap         tapCmd         `cmd:"" group:"Inspect" help:"Print a sample of a service's requests as they happen."`
	Events      eventsCmd      `cmd:"" group:"Inspect" help:"List the recent events of a service or pool, or the runs of a job."`
	Explain     explainCmd     `cmd:"" group:"Inspect" help:"Diagnose a service, pool, job or instance."`
	Alerts      alertsCmd      `cmd:"" group:"Inspect" help:"List alerts, and test their delivery."`
	Instances   instancesCmd   `cmd:"" group:"Inspect" help:"List a service's instances and their health."`
	Resolve     resolveCmd     `cmd:"" group:"Inspect" help:"Show the endpoints that clients route to."`
	PortForward portForwardCmd `cmd:"" name:"port-forward" group:"Inspect" help:"Forward local ports to a service, through the API."`

	Exec    execCmd `cmd:"" group:"Inspect" help:"Run a command or a shell in a running instance, and exit with its code, or else 255."`
	RunOnce runCmd  `cmd:"" name:"run" group:"Inspect" help:"Run a command or shell in a new instance without traffic; exit with its code, or else 255."`

	Apply  applyCmd  `cmd:"" group:"Configure" help:"Create, update or prune what YAML files declare, all or nothing."`
	Diff   diffCmd   `cmd:"" group:"Configure" help:"Show the changes that apply would make; exit 1 if there are any."`
	Set    setCmd    `cmd:"" group:"Configure" help:"Change a service's settings, or create or change another resource."`
	Expose exposeCmd `cmd:"" group:"Configure" help:"Make a service reachable through gateways."`
	Delete deleteCmd `cmd:"" group:"Configure" help:"Delete a service, pool, job or other resource."`

	Cluster   clusterCmd   `cmd:"" group:"Operate" help:"Install, check, back up and maintain the cluster, and open the console."`
	Token     tokenCmd     `cmd:"" group:"Operate" help:"Create tokens for joining the cluster."`
	Auth      authCmd      `cmd:"" group:"Operate" help:"Log in, select a cluster, and manage users and their tokens."`
	Identity  identityCmd  `cmd:"" group:"Operate" help:"Issue, renew and revoke certificates."`
	Discovery discoveryCmd `cmd:"" group:"Operate" help:"Inspect and override health, and connect instances and clients."`
	Region    regionCmd    `cmd:"" group:"Operate" help:"Evacuate a zone or region, and connect regions."`

	Up      upCmd      `cmd:"" group:"Run" help:"Run a complete cluster in one process."`
	Control controlCmd `cmd:"" group:"Run" help:"Run a control-plane replica."`
	Gateway gatewayCmd `cmd:"" group:"Run" help:"Run a gateway, which proxies requests to instances."`
	Host    hostCmd    `cmd:"" group:"Run" help:"Run a host, which starts and supervises instances."`
	Prober  proberCmd  `cmd:"" group:"Run" help:"Run a prober, which health-checks instances."`
	Agent   agentCmd   `cmd:"" group:"Run" help:"Run an agent, which looks up service endpoints for local programs."`
	Relay   relayCmd   `cmd:"" group:"Run" help:"Run a relay, which forwards endpoint updates to many clients."`

	Help       helpCmd       `cmd:"" hidden:"" help:"Show help for a command."`
	Completion completionCmd `cmd:"" hidden:"" help:"Print a script that completes commands in bash, zsh or fish."`
	Reference  referenceCmd  `cmd:"" hidden:"" help:"Print the CLI reference as Markdown."`
}

type rolloutCmd struct {
	Status  rolloutStatusCmd  `cmd:"" help:"Follow a rollout until it finishes or waits; exit 1 if it fails."`
	History rolloutHistoryCmd `cmd:"" help:"List a service's revisions, and who changed what."`
	Pause   rolloutPauseCmd   `cmd:"" help:"Pause a rollout before its next step. A regression still rolls it back."`
	Resume  rolloutResumeCmd  `cmd:"" help:"Resume a paused rollout."`
}

type discoveryCmd struct {
	History     healthHistoryCmd      `cmd:"" help:"List changes in the health of a service's instances."`
	Flaps       healthFlapsCmd        `cmd:"" help:"List flapping and quarantined instances."`
	Guard       fractionGuardCmd      `cmd:"" help:"Decide whether to eject instances when too many are unhealthy at once."`
	Override    overrideCmd           `cmd:"" help:"Take instances out of rotation for a limited time."`
	Test        contractTestCmd       `cmd:"" help:"Replay recorded health data under another health contract; exit 1 if it ejects more, or 4 if inconclusive."`
	Recompute   recomputeCmd          `cmd:"" help:"Rebuild health verdicts from recorded evidence, after a preview."`
	Diff        sourceDiffCmd         `cmd:"" help:"Check that discovery matches the instances that all sources report; exit 1 if not."`
	Register    sourceRegisterCmd     `cmd:"" help:"Register an external instance for as long as this command runs."`
	Prestop     prestopCmd            `cmd:"" help:"Withdraw this pod or task, and wait until clients have acknowledged that."`
	Bootstrap   bootstrapCmd          `cmd:"" help:"Print the xDS configuration for Envoy or a gRPC client."`
	Clients     clientsListCmd        `cmd:"" help:"List a service's clients and whether their endpoints are up to date."`
	Routes      clientsRoutesCmd      `cmd:"" help:"Show which revisions each gateway and client can still reach."`
	Propagation clientsPropagationCmd `cmd:"" help:"Show how fast endpoint changes reach clients, compared with the SLOs."`
}

type regionCmd struct {
	Failover failoverCmd `cmd:"" help:"Evacuate a zone or region, and return its traffic in steps."`
	Peer     peerCmd     `cmd:"" help:"Connect this region to other regions."`
	Signal   signalCmd   `cmd:"" help:"Set up the signal that fails over without a control plane."`
}

type authCmd struct {
	Login    loginCmd     `cmd:"" help:"Log in to a cluster with OIDC or a token."`
	Logout   logoutCmd    `cmd:"" help:"Log out of the current context."`
	Whoami   whoamiCmd    `cmd:"" help:"Show your user name and roles."`
	Contexts contextCmd   `cmd:"" name:"context" help:"List and select the clusters that you have logged in to."`
	AddUser  userAddCmd   `cmd:"" name:"add-user" help:"Create a user and print its first token."`
	Token    userTokenCmd `cmd:"" help:"Create, list and revoke users' tokens."`
}

// invocation is the state shared by one run of a command.
type invocation struct {
	ctx  context.Context
	env  Env
	opts *commands
	out  *printer
	// command is the selected command.
	command *kong.Node
	// explicitData reports whether --data or FAIRLEAD_DATA is set, which overrides the current context.
	explicitData bool
	// keepContext stops dial from saving the roots of a rotated CA in the current context.
	keepContext bool
	// grace is the duration from [invocation.allowGrace]. Copies of the invocation share it.
	grace *atomic.Int64
}

// exitError sets the exit code of a command that has already printed its result.
type exitError struct{ code int }

func (e exitError) Error() string { return fmt.Sprintf("exit %d", e.code) }

// exitIf returns an exitError with the code if cond holds, and otherwise nil.
func exitIf(cond bool, code int) error {
	if cond {
		return exitError{code}
	}
	return nil
}

// Run executes the command in env.Args and returns its exit code. Once ctx is done, it waits only briefly for the command.
func Run(ctx context.Context, env Env) int {
	inv := &invocation{ctx: ctx, grace: new(atomic.Int64)}
	return inv.runInterruptibly(func() int { return inv.parseAndRun(env) })
}

// parseAndRun completes inv from the command line, and runs the command.
func (inv *invocation) parseAndRun(env Env) int {
	if env.Stdin == nil {
		env.Stdin = os.Stdin
	}
	var opts commands
	parser, err := kong.New(&opts,
		kong.Name("fairlead"),
		kong.Writers(env.Stdout, env.Stderr),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.Help(printHelp),
		kong.PostBuild(describeDefaults),
		kong.PostBuild(leadWithCommonFlags),
		durationFlags(),
		onlyNamedCommand(env.Args),
	)
	if err != nil {
		return reportError(env, err)
	}
	env.Stdout, env.Stderr = protectTerminal(env.Stdout), protectTerminal(env.Stderr) // help needs the terminal's width
	if len(env.Args) == 0 {
		env.Args = []string{"--help"}
	} else if env.Args[0] == "version" { // as in kubectl and docker
		env.Args = []string{"--version"}
	}
	kctx, err := parse(parser, env.Args)
	if errors.Is(err, errAnswered) {
		return ExitOK
	}
	if err != nil {
		fmt.Fprintf(env.Stderr, "fairlead: %s\n%s\n", parseErrorText(kctx, err), usageHint(kctx, err, env.Args))
		return ExitInvalid
	}
	if opts.Context != "" && opts.API == env.Getenv("FAIRLEAD_API") {
		opts.API = "" // a flag takes precedence over the environment
	}
	explicitData := opts.Data != ""
	if !explicitData {
		opts.Data = options.DefaultDataDir(env.Getenv, os.Geteuid())
	}
	if opts.Data, err = filepath.Abs(opts.Data); err != nil { // the path is printed and persisted
		return reportError(env, fmt.Errorf("cannot resolve the data directory: %w", err))
	}
	inv.env, inv.opts, inv.command, inv.explicitData = env, &opts, kctx.Selected(), explicitData
	inv.out = newPrinter(env, opts.Output)
	if needsRoles(inv.command) {
		inv.allowGrace(unlimitedGrace)
	}
	return reportError(env, inv.run())
}

// run runs the selected command.
func (inv *invocation) run() error {
	if inv.env.Roles == nil && needsRoles(inv.command) {
		return errcode.New(errcode.Invalid, "install the full binary on a server, and connect to it with `fairlead auth login URL`",
			"this binary is a client; `%s` needs the full one, which runs only on Linux", inv.command.FullPath())
	}
	if err := expandShortName(inv, inv.command); err != nil {
		return err
	}
	if err := removeKind(inv, inv.command); err != nil {
		return err
	}
	var err error
	switch cmd := inv.command.Target.Addr().Interface().(type) {
	case localCommand:
		err = cmd.Run(inv)
	case apiCommand:
		var cl *client
		if cl, err = inv.dial(); err != nil {
			return err
		}
		err = cmd.Run(inv, cl)
		cl.close()
	default:
		return fmt.Errorf("`%s` has no Run method", inv.command.FullPath())
	}
	if err != nil {
		return redirect(inv, inv.command, err)
	}
	return nil
}

// needsRoles reports whether a command calls [Roles].
func needsRoles(n *kong.Node) bool {
	return n.Path() == "cluster restore" || n.Parent.Type == kong.ApplicationNode && n.Group != nil && n.Group.Title == "Run"
}

// reportError prints err and its hint, if any, and returns the exit code.
func reportError(env Env, err error) int {
	if err == nil {
		return ExitOK
	}
	if exit, ok := errors.AsType[exitError](err); ok {
		return exit.code
	}
	fmt.Fprintln(env.Stderr, "fairlead: "+sanitize(err.Error()))
	hint := errcode.HintOf(err)
	if input, ok := errors.AsType[*naming.InputError](err); ok {
		hint = input.Hint
	}
	if hint != "" {
		fmt.Fprintln(env.Stderr, "  "+sanitize(hint))
	}
	return exitCode(err)
}

func exitCode(err error) int {
	if _, ok := errors.AsType[*naming.InputError](err); ok {
		return ExitInvalid
	}
	if isUnreachable(err) {
		return ExitUnreachable
	}
	switch errcode.CodeOf(err) {
	case errcode.Invalid, errcode.NotFound, errcode.Conflict, errcode.Exists, errcode.Forbidden, errcode.Unauthenticated:
		return ExitInvalid
	}
	return ExitFailed
}

// parseErrorText returns the message for a command-line error, without Go's integer type names.
func parseErrorText(kctx *kong.Context, err error) string {
	if strings.HasPrefix(kctx.Command(), "secret set") && strings.HasPrefix(err.Error(), "unexpected argument") { // err quotes it
		return "a secret's value cannot be an argument: pipe it to standard input"
	}
	if flag, ok := strings.CutPrefix(err.Error(), "unknown flag -"); ok && strings.IndexAny(flag, "0123456789") == 0 {
		return "a negative number is not allowed here"
	}
	outOfRange := regexp.MustCompile(`expected a valid \d+ bit u?int but got "(-?[1-9]\d*)"`)
	text := outOfRange.ReplaceAllString(err.Error(), "$1 is out of range")
	text = strings.Replace(text, ` but got "EOL" (<EOL>)`, " after the flag", 1)
	return regexp.MustCompile(`a valid \d+ bit u?int`).ReplaceAllString(text, "a whole number")
}

// usageHint suggests a fix for a command line that failed to parse.
func usageHint(kctx *kong.Context, err error, args []string) string {
	help, node := "fairlead", kctx.Selected()
	for node != nil && !slices.Contains(args, node.Name) { // skip an implicit default subcommand
		node = node.Parent
	}
	if node != nil {
		help = node.FullPath()
		if len(node.Children) > 0 && strings.HasPrefix(err.Error(), "unexpected argument") {
			names := wire.MapSlice(node.Children, func(n *kong.Node) string { return n.Name })
			return fmt.Sprintf("Available subcommands: %s. Try `%s --help`.", strings.Join(names, ", "), help)
		}
	}
	at := slices.Index(args, "deploy")
	if at < 0 || slices.Contains(args, "--") {
		return missingNameHint(kctx.Selected(), err) + fmt.Sprintf("Try `%s --help`.", help)
	}
	// Assume that the first two arguments of deploy are the service and the executable.
	positional := 0
	for i, a := range args[at+1:] {
		if strings.HasPrefix(a, "-") {
			break
		}
		if positional++; positional == 2 {
			i += at + 1
			return "  put the command after --: fairlead " + workload.ShellQuote(args[:i]) + " -- " + workload.ShellQuote(args[i:])
		}
	}
	return fmt.Sprintf("Try `%s --help`. The command to run must come after --.", help)
}

// missingNameHint explains how to find an omitted service, gateway or host name. It returns "" for
// other parse errors.
func missingNameHint(node *kong.Node, err error) string {
	if node == nil || len(node.Positional) == 0 || !strings.Contains(err.Error(), "<"+node.Positional[0].Name+">") {
		return ""
	}
	for noun, listCmd := range map[string]string{
		"service": "get", "job": "get jobs", "gateway": "get gateways", "receiver": "get receivers", "host": "get hosts",
	} {
		if node.Positional[0].Tag.Get("noun") == noun {
			return fmt.Sprintf("Specify a %s: %s NAME. Run `fairlead %s` to list them. ", noun, node.FullPath(), listCmd)
		}
	}
	return ""
}

func isTerminal(w io.Writer) bool {
	if _, ok := w.(terminalWriter); ok {
		return true
	}
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
