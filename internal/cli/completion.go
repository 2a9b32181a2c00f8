package cli

import (
	"cmp"
	"context"
	"embed"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

//go:embed completion
var completionScripts embed.FS

// completionTimeout limits how long a shell waits for names from the API.
const completionTimeout = 2 * time.Second

type completionCmd struct {
	Shell string   `arg:"" enum:"bash,zsh,fish" help:"Name of the shell: bash, zsh or fish."`
	Words []string `arg:"" optional:"" help:"Used by the script: print the completions of these words instead."`
}

func (cmd *completionCmd) Run(c *invocation) error {
	if len(cmd.Words) > 0 {
		return printCandidates(c, cmd.Words)
	}
	script, err := completionScripts.ReadFile("completion/fairlead." + cmd.Shell)
	if err == nil {
		_, err = c.env.Stdout.Write(script)
	}
	return err
}

// printCandidates prints one line for each way to complete the last word, with a tab before its
// description. If it prints nothing, the scripts complete file names.
func printCandidates(c *invocation, words []string) error {
	parser, err := kong.New(&commands{})
	if err != nil {
		return err
	}
	last := len(words) - 1
	line := partialLine{command: parser.Model.Node, values: map[string]string{}}
	if !line.read(words[:last]) {
		return nil
	}
	candidates := line.candidates(c, words[last])
	for _, word := range slices.Sorted(maps.Keys(candidates)) {
		if strings.HasPrefix(word, words[last]) {
			summary, _, _ := strings.Cut(candidates[word], ". ")
			fmt.Fprintln(c.env.Stdout, strings.TrimRight(sanitize(word)+"\t"+summary, ".\t"))
		}
	}
	return nil
}

// partialLine is the state of a command line after its complete words.
type partialLine struct {
	command   *kong.Node
	arguments int               // the number of positional arguments
	pending   *kong.Flag        // the flag whose value comes next
	values    map[string]string // by flag name

	firstArgument string
}

// read consumes words. It returns false after --, where the words belong to another program.
func (l *partialLine) read(words []string) bool {
	for _, word := range words {
		name, value, hasValue := strings.Cut(word, "=")
		child := slices.IndexFunc(l.command.Children, func(n *kong.Node) bool { return n.Name == word })
		switch flag := l.findFlag(name); {
		case l.pending != nil:
			l.values[l.pending.Name], l.pending = word, nil
		case word == "--":
			return false
		case flag != nil && !hasValue && !flag.IsBool():
			l.pending = flag
		case flag != nil:
			l.values[flag.Name] = value
		case strings.HasPrefix(word, "-"), word == "help" && l.command.Parent == nil:
		case child >= 0 && l.arguments == 0:
			l.command = l.command.Children[child]
		default:
			l.arguments++
			l.firstArgument = cmp.Or(l.firstArgument, word)
		}
	}
	return true
}

// leaf returns the command that would run if the line ended here.
func (l *partialLine) leaf() *kong.Node {
	if l.command.DefaultCmd != nil {
		return l.command.DefaultCmd
	}
	return l.command
}

func (l *partialLine) flags() []*kong.Flag { return slices.Concat(l.leaf().AllFlags(true)...) }

func (l *partialLine) findFlag(word string) *kong.Flag {
	for _, f := range l.flags() {
		if word == "--"+f.Name || f.Short != 0 && word == "-"+string(f.Short) {
			return f
		}
	}
	return nil
}

// candidates maps the words that may come next to their descriptions.
func (l *partialLine) candidates(inv *invocation, current string) map[string]string {
	found := map[string]string{}
	addValues := func(prefix string, v *kong.Value) {
		for _, value := range l.valuesOf(inv, v, current) {
			found[prefix+value] = ""
		}
	}
	name, _, hasValue := strings.Cut(current, "=")
	switch flag := l.findFlag(name); {
	case l.pending != nil:
		addValues("", l.pending.Value)
	case flag != nil && hasValue:
		addValues(name+"=", flag.Value)
	case strings.HasPrefix(current, "-"):
		for _, f := range l.flags() {
			found["--"+f.Name] = f.Help
		}
	case len(l.command.Children) > 0 && l.arguments == 0:
		for _, n := range l.command.Children {
			if !n.Hidden || n.Name != "reference" && current != "" { // the overview of help names the others
				found[n.Name] = n.Help
			}
		}
	case l.arguments < len(l.leaf().Positional):
		addValues("", l.leaf().Positional[l.arguments])
	}
	return found
}

// valuesOf lists the known values of a flag or argument. It returns none after a failure.
func (l *partialLine) valuesOf(inv *invocation, v *kong.Value, current string) []string {
	switch noun := v.Tag.Get("noun"); {
	case v.Enum != "":
		return v.EnumSlice()
	case v.Name == "context" || l.command.Parent != nil && l.command.Parent.Name == "context":
		if config, err := readConfig(inv.env); err == nil {
			return append(slices.Collect(maps.Keys(config.Contexts)), localContext)
		}
	case noun == "service" || noun == "job":
		return l.namesFor(inv, noun, current)
	case l.command.Name == "get" && v == l.command.Positional[len(l.command.Positional)-1]:
		return l.listNames(*inv, l.firstArgument)
	}
	return nil
}

// namesFor lists the workloads that the command accepts and, if it accepts others, their kinds. After
// KIND/, it lists the names of that kind.
func (l *partialLine) namesFor(inv *invocation, noun, current string) (words []string) {
	verb := l.command.Path()
	anyKind := slices.Contains([]string{"get", "status", "set", "delete"}, verb)
	if kind, _, qualified := strings.Cut(current, "/"); qualified && anyKind {
		for _, name := range l.listNames(*inv, kind) {
			words = append(words, kind+"/"+name)
		}
		return words
	}
	if words = l.listNames(*inv, noun); verb == "get" || verb == "explain" || verb != "restart" && slices.Contains(workloadVerbs, verb) {
		words = append(words, l.listNames(*inv, "job")...)
	}
	if verb == "get" {
		words = slices.Concat(words, slices.Collect(maps.Keys(listers)), []string{"services", "pools", "kinds", "schema"})
	} else if verb == "status" || verb == "delete" {
		words = append(words, "secret/")
	}
	for _, k := range apikind.All() {
		switch {
		case !anyKind || k == serviceKind:
		case verb == "get" && !k.GetSingleton():
			words = append(words, k.String()+"s")
		default:
			words = append(words, k.Ref(""))
		}
	}
	return words
}

// listNames lists the names of a kind in the cluster that the line selects.
func (l *partialLine) listNames(inv invocation, kind string) []string {
	ctx, cancel := context.WithTimeout(inv.ctx, completionTimeout)
	defer cancel()
	opts := commands{API: inv.opts.API, Data: cmp.Or(l.values["data"], inv.opts.Data), Context: l.values["context"]}
	if opts.Context != "" || l.values["api"] != "" {
		opts.API = l.values["api"]
	}
	inv.ctx, inv.opts, inv.explicitData = ctx, &opts, inv.explicitData || l.values["data"] != ""
	cl, err := inv.dial()
	if err != nil {
		return nil
	}
	defer cl.close()
	switch singular := strings.TrimSuffix(kind, "s"); {
	case singular == "job":
		resp, _ := cl.jobs.ListJobs(ctx, &fairleadv1.ListJobsRequest{})
		return wire.MapSlice(resp.GetJobs(), (*fairleadv1.Job).GetName)
	case singular == "secret":
		resp, _ := cl.secrets.ListSecrets(ctx, &fairleadv1.ListSecretsRequest{})
		return wire.MapSlice(resp.GetSecrets(), (*fairleadv1.Secret).GetName)
	case singular == "service" || singular == "pool":
		resp, _ := cl.ListServices(ctx, &fairleadv1.ListServicesRequest{})
		return wire.MapSlice(resp.GetServices(), (*fairleadv1.ServiceSummary).GetService)
	case apikind.Lookup(kind) != nil:
		all, _ := inv.listResources(cl, ref{kind: apikind.Lookup(kind)})
		return wire.MapSlice(all, (*fairleadv1.Resource).GetName)
	}
	return nil
}
