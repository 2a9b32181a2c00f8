// Package cli implements the fairlead command. It translates flags into API requests and prints the
// responses as text, JSON or YAML. Commands that start a server delegate to [Roles].
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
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
	"3 API unreachable, 4 inconclusive."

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
	API     string `name:"api" env:"FAIRLEAD_API" placeholder:"ADDR" help:"API address, as HOST:PORT, an https:// URL or a socket path. Default: the current context, then the socket in the data directory, then 127.0.0.1:7700."`
	Data    string `name:"data" env:"FAIRLEAD_DATA" placeholder:"DIR" help:"Data directory. Default: /var/lib/fairlead for root, otherwise $XDG_DATA_HOME/fairlead."`
	Context string `name:"context" placeholder:"NAME" help:"Use this context instead of the current one or the environment variables. See 'fairlead context list'."`
	Output  string `short:"o" name:"output" enum:"table,json,yaml" default:"table" help:"Output format: ${enum}."`

	ShowVersion kong.VersionFlag `name:"version" help:"Print the version."`

	Deploy   deployCmd   `cmd:"" group:"Deploy" help:"Deploy a service or a new revision."`
	Apply    applyCmd    `cmd:"" group:"Deploy" help:"Create or update workloads, sources and sinks from YAML files."`
	Diff     diffCmd     `cmd:"" group:"Deploy" help:"Show the changes that apply would make."`
	Schema   schemaCmd   `cmd:"" minor:"" group:"Deploy" help:"Print the JSON Schema of manifests."`
	Scale    scaleCmd    `cmd:"" group:"Deploy" help:"Set the number of instances, or the range for autoscaling."`
	Restart  restartCmd  `cmd:"" group:"Deploy" help:"Replace a service's instances one at a time."`
	Traffic  trafficCmd  `cmd:"" group:"Deploy" help:"Split traffic between revisions, or set tags."`
	Rollback rollbackCmd `cmd:"" group:"Deploy" help:"Return all traffic to the previous revision."`
	Promote  promoteCmd  `cmd:"" group:"Deploy" help:"Move a canary to its next step, or to all traffic."`
	Retry    retryCmd    `cmd:"" group:"Deploy" help:"Retry a failed deploy, rollback or traffic change."`
	Abort    abortCmd    `cmd:"" group:"Deploy" help:"Cancel and undo a rollout, or discard a failed release."`
	Delete   deleteCmd   `cmd:"" group:"Deploy" help:"Stop and delete a service."`

	Job  jobCmd  `cmd:"" group:"Deploy" help:"Run tasks to completion, on request or on a schedule."`
	Pool poolCmd `cmd:"" group:"Deploy" help:"Deploy and manage worker pools, which have no port."`

	Console   consoleCmd   `cmd:"" group:"Inspect" help:"Open the web console, signed in."`
	Get       getCmd       `cmd:"" group:"Inspect" help:"List services, or show one service's configuration."`
	Status    statusCmd    `cmd:"" group:"Inspect" help:"Show a service's rollout, traffic and instances."`
	Explain   explainCmd   `cmd:"" group:"Inspect" help:"Diagnose a service or an instance."`
	Instances instancesCmd `cmd:"" group:"Inspect" help:"List a service's instances and their health."`
	Resolve   resolveCmd   `cmd:"" group:"Inspect" help:"Show the endpoints that clients route to."`
	Logs      logsCmd      `cmd:"" group:"Inspect" help:"Print the output of a service's instances."`
	Alerts    alertsCmd    `cmd:"" group:"Inspect" help:"List alerts, and deliver them to Alertmanager or webhooks."`
	Events    eventsCmd    `cmd:"" group:"Inspect" help:"List a service's recent events."`
	Doctor    doctorCmd    `cmd:"" minor:"" group:"Inspect" help:"Check connectivity, clocks, certificates, disk and runtime; exit 1 on failure."`

	Rollout   rolloutCmd   `cmd:"" group:"Manage" help:"Follow, pause or resume a rollout, and list revisions."`
	Secret    secretCmd    `cmd:"" group:"Manage" help:"Store passwords and keys for services."`
	Queue     queueCmd     `cmd:"" group:"Manage" help:"Publish and inspect the tasks that worker pools run."`
	Health    healthCmd    `cmd:"" group:"Manage" help:"Show health history; approve taking many instances out of traffic."`
	Override  overrideCmd  `cmd:"" group:"Manage" help:"Take instances out of rotation for a limited time."`
	Contract  contractCmd  `cmd:"" group:"Manage" help:"Configure and test health checking."`
	Policy    policyCmd    `cmd:"" group:"Manage" help:"Configure routing policy and allowed callers."`
	Expose    exposeCmd    `cmd:"" group:"Manage" help:"Make a service reachable through gateways, or list exposures."`
	Unexpose  unexposeCmd  `cmd:"" minor:"" group:"Manage" help:"Remove a service's exposure."`
	Recompute recomputeCmd `cmd:"" minor:"" group:"Manage" help:"Rebuild health verdicts from recorded evidence, after a preview."`
	Clients   clientsCmd   `cmd:"" group:"Manage" help:"List a service's clients and their update latency."`
	Bootstrap bootstrapCmd `cmd:"" minor:"" group:"Manage" help:"Print the xDS configuration for Envoy or a gRPC client."`
	Source    sourceCmd    `cmd:"" group:"Manage" help:"Discover instances on Kubernetes, AWS and elsewhere."`
	Sink      sinkCmd      `cmd:"" minor:"" group:"Manage" help:"Keep load balancers and DNS records in step with a service."`
	Hosts     hostsCmd     `cmd:"" group:"Manage" help:"List, drain and retire hosts."`
	Gateways  gatewaysCmd  `cmd:"" minor:"" group:"Manage" help:"List and retire gateways."`
	Cluster   clusterCmd   `cmd:"" group:"Manage" help:"Show the leader and probers, and run drills."`
	Prestop   prestopCmd   `cmd:"" minor:"" group:"Manage" help:"Withdraw this pod or task, and wait until clients have acknowledged that."`
	Version   versionCmd   `cmd:"" minor:"" group:"Manage" help:"Print the version."`

	Completion completionCmd `cmd:"" minor:"" group:"Manage" help:"Print a script that completes commands in bash, zsh or fish."`

	Failover failoverCmd `cmd:"" group:"Regions" help:"Evacuate a zone or region, and return its traffic in steps."`
	Peer     peerCmd     `cmd:"" group:"Regions" help:"Connect this region to other regions."`
	Export   exportCmd   `cmd:"" group:"Regions" help:"Let other regions call a service, or list exports."`
	Unexport unexportCmd `cmd:"" minor:"" group:"Regions" help:"Withdraw a service from other regions."`
	Signal   signalCmd   `cmd:"" minor:"" group:"Regions" help:"Set up the signal that fails over without a control plane."`

	Backup  backupCmd  `cmd:"" group:"Regions" help:"Write an encrypted backup of the store, the keys and the uploaded programs."`
	Restore restoreCmd `cmd:"" minor:"" group:"Regions" help:"Restore a backup while the control plane is stopped."`

	Login    loginCmd    `cmd:"" group:"Access" help:"Log in to a cluster with OIDC or a token."`
	Logout   logoutCmd   `cmd:"" minor:"" group:"Access" help:"Log out of the current context."`
	Contexts contextCmd  `cmd:"" name:"context" group:"Access" help:"List and select the clusters that you have logged in to."`
	Whoami   whoamiCmd   `cmd:"" minor:"" group:"Access" help:"Show your user name and roles."`
	User     userCmd     `cmd:"" group:"Access" help:"Manage users, their tokens and OIDC."`
	Audit    auditCmd    `cmd:"" group:"Access" help:"List and verify the audit log."`
	Token    tokenCmd    `cmd:"" group:"Access" help:"Create tokens for joining the cluster."`
	Identity identityCmd `cmd:"" group:"Access" help:"Issue, renew and revoke certificates."`
	CA       caCmd       `cmd:"" name:"ca" minor:"" group:"Access" help:"Show and rotate the certificate authority."`

	Up      upCmd      `cmd:"" group:"Run" help:"Run a complete cluster in one process."`
	Control controlCmd `cmd:"" group:"Run" help:"Run a control-plane replica."`
	Gateway gatewayCmd `cmd:"" group:"Run" help:"Run a gateway, which proxies requests to instances."`
	Host    hostCmd    `cmd:"" group:"Run" help:"Run a host, which starts and supervises instances."`
	Prober  proberCmd  `cmd:"" group:"Run" help:"Run a prober, which health-checks instances."`
	Agent   agentCmd   `cmd:"" group:"Run" help:"Run an agent, which looks up service endpoints for local programs."`
	Relay   relayCmd   `cmd:"" group:"Run" help:"Run a relay, which forwards endpoint updates to many clients."`

	Help      helpCmd      `cmd:"" hidden:"" help:"Show help for a command."`
	Reference referenceCmd `cmd:"" hidden:"" help:"Print the CLI reference as Markdown."`
}

type rolloutCmd struct {
	Status  rolloutStatusCmd  `cmd:"" help:"Follow a rollout until it finishes or waits; exit 1 if it fails."`
	History rolloutHistoryCmd `cmd:"" help:"List a service's revisions."`
	Pause   rolloutPauseCmd   `cmd:"" help:"Pause a rollout before its next step. A regression still rolls it back."`
	Resume  rolloutResumeCmd  `cmd:"" help:"Resume a paused rollout."`
}

type healthCmd struct {
	History healthHistoryCmd `cmd:"" help:"List changes in the health of a service's instances."`
	Flaps   healthFlapsCmd   `cmd:"" help:"List flapping and quarantined instances."`
	Guard   fractionGuardCmd `cmd:"" help:"Decide whether to eject instances when too many are unhealthy at once."`
}

type clientsCmd struct {
	List        clientsListCmd        `cmd:"" help:"List a service's clients and whether their endpoints are up to date."`
	Routes      clientsRoutesCmd      `cmd:"" help:"Show which revisions each gateway and client can still reach."`
	Propagation clientsPropagationCmd `cmd:"" help:"Show how fast endpoint changes reach clients, compared with the SLOs."`
}

type sourceCmd struct {
	Add      sourceAddCmd      `cmd:"" help:"Add or update a Kubernetes, ECS or Auto Scaling source; exit 1 if it cannot be read."`
	List     sourceListCmd     `cmd:"" default:"1" help:"List Kubernetes and AWS sources with their lag and problems."`
	Remove   sourceRemoveCmd   `cmd:"" help:"Remove a source and deregister its instances."`
	Share    sourceShareCmd    `cmd:"" help:"Declare the sources that together provide one service."`
	Unshare  sourceUnshareCmd  `cmd:"" help:"Delete the declaration of a service's sources, or free a name that has no instances."`
	Register sourceRegisterCmd `cmd:"" help:"Register an external instance for as long as this command runs."`
	Static   staticCmd         `cmd:"" help:"Manage services with a fixed list of endpoints."`
	Diff     sourceDiffCmd     `cmd:"" help:"Check that discovery matches the instances that all sources report; exit 1 if not."`
}

// invocation is the state shared by one run of a command.
type invocation struct {
	ctx  context.Context
	env  Env
	opts *commands
	out  *printer
	// explicitData reports whether --data or FAIRLEAD_DATA is set, which overrides the current context.
	explicitData bool
	// keepContext stops dial from saving the roots of a rotated CA in the current context.
	keepContext bool
}

// exitError sets the exit code of a command that has already printed its result.
type exitError struct{ code int }

func (e exitError) Error() string { return fmt.Sprintf("exit %d", e.code) }

// Run executes the command in env.Args and returns its exit code.
func Run(ctx context.Context, env Env) int {
	if env.Stdin == nil {
		env.Stdin = os.Stdin
	}
	var opts commands
	exited := -1
	parser, err := kong.New(&opts,
		kong.Name("fairlead"),
		kong.Vars{"version": currentVersion().String()},
		kong.Writers(env.Stdout, env.Stderr),
		kong.Exit(func(code int) { exited = code }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.Help(printHelp),
		durationFlags(),
		onlyNamedCommand(env.Args),
	)
	if err != nil {
		return reportError(env, err)
	}
	env.Stdout, env.Stderr = protectTerminal(env.Stdout), protectTerminal(env.Stderr) // help needs the terminal's width
	if len(env.Args) == 0 {
		env.Args = []string{"--help"}
	}
	kctx, err := parser.Parse(renamePayloadFlag(env.Args))
	if exited >= 0 { // --help or --version
		return exited
	}
	if err != nil {
		fmt.Fprintf(env.Stderr, "fairlead: %s\n%s\n", parseErrorText(err), usageHint(err, env.Args))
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
	c := &invocation{ctx: ctx, env: env, opts: &opts, out: newPrinter(env, opts.Output), explicitData: explicitData}
	return reportError(env, c.run(kctx))
}

// run runs the selected command. It connects to the API first if the command's Run method takes a
// *client. Other commands call dial themselves if they need a connection.
func (inv *invocation) run(kctx *kong.Context) error {
	if n := kctx.Selected(); inv.env.Roles == nil && needsRoles(n) {
		return errcode.New(errcode.Invalid, "run it on a Linux machine, and connect from this one with `fairlead login URL`",
			"`%s` runs only on Linux", n.FullPath())
	}
	var cl *client
	var dialErr error
	err := kctx.BindToProvider(func() (*client, error) {
		cl, dialErr = inv.dial()
		return cl, dialErr
	})
	if err != nil {
		return err
	}
	err = kctx.Run(inv)
	if cl != nil {
		cl.close()
	}
	if err != nil {
		err = inv.redirect(kctx.Selected(), err)
	}
	return cmp.Or(dialErr, err) // kong prefixes a provider's error with its Go type
}

// needsRoles reports whether a command calls [Roles].
func needsRoles(n *kong.Node) bool {
	return n.Parent.Type == kong.ApplicationNode && (n.Name == "restore" || n.Group != nil && n.Group.Title == "Run")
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
func parseErrorText(err error) string {
	var parseErr *kong.ParseError
	if errors.As(err, &parseErr) && strings.HasPrefix(parseErr.Context.Command(), "secret set") &&
		strings.HasPrefix(err.Error(), "unexpected argument") { // err quotes it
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
func usageHint(err error, args []string) string {
	help := "fairlead"
	var parseErr *kong.ParseError
	if errors.As(err, &parseErr) && parseErr.Context != nil {
		node := parseErr.Context.Selected()
		for node != nil && !slices.Contains(args, node.Name) { // skip an implicit default subcommand
			node = node.Parent
		}
		if node != nil {
			help = node.FullPath()
			if len(node.Children) > 0 && strings.HasPrefix(err.Error(), "unexpected argument") {
				var names []string
				for _, child := range node.Children {
					names = append(names, child.Name)
				}
				return fmt.Sprintf("Available subcommands: %s. Try `%s --help`.", strings.Join(names, ", "), help)
			}
		}
	}
	at := slices.Index(args, "deploy")
	if at < 0 || slices.Contains(args, "--") {
		return missingNameHint(parseErr) + fmt.Sprintf("Try `%s --help`.", help)
	}
	// Assume that the first two arguments of deploy are the service and the executable.
	positional := 0
	for i, a := range args[at+1:] {
		if strings.HasPrefix(a, "-") {
			break
		}
		if positional++; positional == 2 {
			i += at + 1
			return "  put the command after --: fairlead " + service.ShellQuote(args[:i]) + " -- " + service.ShellQuote(args[i:])
		}
	}
	return fmt.Sprintf("Try `%s --help`. The command to run must come after --.", help)
}

// missingNameHint explains how to find an omitted service, gateway or host name. It returns "" for
// other parse errors.
func missingNameHint(parseErr *kong.ParseError) string {
	if parseErr == nil || parseErr.Context == nil || parseErr.Context.Selected() == nil {
		return ""
	}
	node := parseErr.Context.Selected()
	if len(node.Positional) == 0 || !strings.Contains(parseErr.Error(), "<"+node.Positional[0].Name+">") {
		return ""
	}
	for noun, listCmd := range map[string]string{"service": "get", "pool": "pool list", "job": "job list", "gateway": "gateways", "source": "source list", "sink": "sink list", "receiver": "alerts receiver list", "host": "hosts"} {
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
