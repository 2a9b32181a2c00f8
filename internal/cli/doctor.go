package cli

import (
	"context"
	"fmt"
	"net"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/cli/doctor"
)

type doctorCmd struct {
	Control []string `placeholder:"ADDR" help:"Also connect to these control-plane replicas with the certificate of each role on this machine."`
}

func (cmd *doctorCmd) Run(c *invocation) error {
	for _, address := range cmd.Control {
		if _, _, err := net.SplitHostPort(address); err != nil {
			return errcode.New(errcode.Invalid, "use HOST:PORT, such as control.example.com:7700", "invalid --control address %q", address)
		}
	}
	closeClient := func() {}
	defer func() { closeClient() }()
	dirs := []string{c.opts.Data}
	if !c.explicitData {
		dirs = doctor.WithServiceDirs(c.opts.Data)
	}
	selected, err := selectTarget(c)
	findings := doctor.Run(c.ctx, doctor.Config{
		DataDirs: dirs, Control: cmd.Control, APISelected: c.opts.API != "" || selected != nil || err != nil,
		Dial: func(ctx context.Context) (doctor.API, error) {
			limited := *c
			limited.ctx, limited.keepContext = ctx, true
			cl, err := limited.dial()
			if err != nil {
				return doctor.API{}, err
			}
			closeClient = cl.close
			return doctor.API{Admin: cl.admin, Alerts: cl.alerts, Backups: cl.schedules, Resources: cl.ResourceServiceClient}, nil
		},
	})
	if c.out.isTable() {
		printFindings(c.out, findings)
	} else if err := c.out.printValue(map[string]any{"findings": findings}); err != nil {
		return err
	}
	return exitIf(doctor.AnyFailed(findings), ExitFailed)
}

func printFindings(p *printer, findings []doctor.Finding) {
	colors := map[doctor.Status]string{doctor.OK: green, doctor.Warning: bold, doctor.Failed: red, doctor.Skipped: faint}
	counts := map[doctor.Status]int{}
	for _, f := range findings {
		counts[f.Status]++
		text := f.Message
		if f.Status == doctor.Warning || f.Status == doctor.Failed {
			text = f.Reason + ": " + text
		}
		p.line("%s  %-12s  %s", p.colorize(colors[f.Status], fmt.Sprintf("%-7s", f.Status)), f.Check, sanitize(text))
		if f.Hint != "" {
			p.line("%23s%s", "", sanitize(f.Hint))
		}
	}
	p.line("\nFailures: %d. Warnings: %d.", counts[doctor.Failed], counts[doctor.Warning])
}
