package cli

import (
	"errors"
	"fmt"

	"github.com/alecthomas/kong"
)

// This file replaces kong's Parse and Run, which look up methods by name. If any code does that, the
// linker keeps every exported method of every dependency, and the client nearly doubles in size.
// `make release` checks the size.

// errAnswered means that --help or --version has been answered, and no command is to run.
var errAnswered = errors.New("answered")

// parse fills in the parser's commands from args. It returns what it has recognized even with an error.
func parse(parser *kong.Kong, args []string) (*kong.Context, error) {
	ctx, err := kong.Trace(parser, args)
	if err != nil {
		return &kong.Context{Kong: parser}, err
	}
	if ctx.Error != nil {
		return ctx, ctx.Error
	}
	for _, step := range ctx.Path {
		if step.Flag == nil {
			continue
		}
		switch step.Flag.Name {
		case "help":
			return ctx, errors.Join(errAnswered, ctx.PrintUsage(false))
		case "version":
			fmt.Fprintln(parser.Stdout, versionText())
			return ctx, errAnswered
		}
	}
	if err := ctx.Reset(); err != nil {
		return ctx, err
	}
	for _, step := range ctx.Path {
		if step.Flag == nil {
			continue
		}
		if file, ok := ctx.FlagValue(step.Flag).(serverConfigFile); ok {
			if err := file.addResolver(ctx); err != nil {
				return ctx, err
			}
		}
	}
	if err := ctx.Resolve(); err != nil {
		return ctx, err
	}
	if _, err := ctx.Apply(); err != nil {
		return ctx, err
	}
	return ctx, ctx.Validate()
}

// localCommand needs no connection to the API, or dials one itself.
type localCommand interface{ Run(*invocation) error }

// apiCommand is connected to the API before it runs.
type apiCommand interface {
	Run(*invocation, *client) error
}
