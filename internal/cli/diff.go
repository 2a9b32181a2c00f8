package cli

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

type diffCmd struct {
	fileFlag
	ShowEnv bool `name:"show-env" help:"Show the values of environment variables."`
}

// Run exits with ExitFailed if there are differences.
func (cmd *diffCmd) Run(c *invocation) error {
	all, err := cmd.load(c)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	out := []manifest.Difference{}
	for _, d := range all {
		base, err := c.baseSettings(cl, d.Metadata.Name)
		if err != nil {
			return err
		}
		out = append(out, manifest.Diff(base, d.request, cmd.ShowEnv)...)
	}
	if err := c.out.printDifferences(out); err != nil {
		return err
	}
	if len(out) > 0 {
		return exitError{ExitFailed}
	}
	return nil
}

func (p *printer) printDifferences(all []manifest.Difference) error {
	if !p.isTable() {
		return p.printValue(all)
	}
	last := ""
	for _, d := range all {
		if d.Service != last {
			last = d.Service
			p.line("%s", d.Service)
		}
		d.Current, d.Desired = sanitize(d.Current), sanitize(d.Desired)
		if d.Current != "" {
			p.line("%s", p.colorize(red, fmt.Sprintf("- %-16s %s", d.Field, d.Current)))
		}
		if d.Desired != "" {
			p.line("%s", p.colorize(green, fmt.Sprintf("+ %-16s %s", d.Field, d.Desired)))
		}
	}
	return nil
}
