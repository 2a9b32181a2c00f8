package cli

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

type diffCmd struct {
	documentFlag
	ShowEnv bool `name:"show-env" help:"Show the values of environment variables too."`
}

// Run compares, and exits with 1 where something differs.
func (cmd *diffCmd) Run(c *call) error {
	all, err := cmd.read(c)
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
		base, err := c.standing(cl, d.Metadata.Name)
		if err != nil {
			return err
		}
		out = append(out, manifest.Diff(base, d.request, cmd.ShowEnv)...)
	}
	if err := c.out.tellDifferences(out); err != nil {
		return err
	}
	if len(out) > 0 {
		return exitError{ExitFailed}
	}
	return nil
}

func (p *printer) tellDifferences(all []manifest.Difference) error {
	if !p.table() {
		return p.value(all)
	}
	last := ""
	for _, d := range all {
		if d.Service != last {
			last = d.Service
			p.line("%s", d.Service)
		}
		d.Current, d.Desired = plain(d.Current), plain(d.Desired)
		if d.Current != "" {
			p.line("%s", p.paint(red, fmt.Sprintf("- %-16s %s", d.Field, d.Current)))
		}
		if d.Desired != "" {
			p.line("%s", p.paint(green, fmt.Sprintf("+ %-16s %s", d.Field, d.Desired)))
		}
	}
	return nil
}
