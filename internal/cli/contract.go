package cli

import (
	"cmp"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

type contractTestCmd struct {
	serviceArg
	File  string    `short:"f" required:"" placeholder:"FILE|-" help:"YAML health contract, or - for standard input. Omitted fields use their defaults."`
	Since sinceFlag `default:"6h" placeholder:"TIME" help:"Replay health history since a duration such as 24h, or an RFC 3339 time. At most 7d."`

	AllowPartial bool `help:"Allow the test to pass even if most of the health data is missing, or a change cannot be replayed."`
}

// Run replays recorded evidence against a proposed health contract. It exits with ExitFailed if the
// contract is unsafe or performs worse than the current one. It exits with ExitInconclusive if there
// is too little evidence, or a change cannot be replayed.
func (cmd *contractTestCmd) Run(c *invocation) error {
	m, err := readContract(c, cmd.File)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	req := &fairleadv1.TestContractRequest{Service: cmd.Name, Contract: m, Since: durationpb.New(cmd.Since.period(time.Now()))}
	resp, err := cl.TestContract(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	outcome := cmp.Or(
		exitIf(resp.GetHasRegressions() || resp.GetUnsafeReason() != "", ExitFailed),
		exitIf((resp.GetInconclusive() != "" || resp.GetFailureCodesChanged()) && !cmd.AllowPartial, ExitInconclusive),
	)
	return printOutcome(c.out, resp, outcome, func(m *fairleadv1.TestContractResponse) {
		printContractTest(c.out, m, cmd.AllowPartial)
	})
}

func printContractTest(p *printer, m *fairleadv1.TestContractResponse, allowPartial bool) {
	p.line("%s, %s to %s: %d s of health data, %d s missing", m.GetService(), formatTime(m.GetFrom()),
		formatTime(m.GetTo()), m.GetSeconds(), m.GetLostSeconds())
	p.line("Replaying the current contract reproduces %d of %d recorded health changes.", m.GetReproduced(), m.GetRecorded())
	if m.GetFailureCodesChanged() {
		p.line("\nThe change to failureCodes cannot be replayed, because clients report only whether each request failed.")
		p.line("The results below use the current failure codes for both contracts.")
	}
	printRemovals(p, "Removals under the new contract:", m.GetRemovals(), true)
	printRemovals(p, "Removals that the new contract would have avoided:", m.GetAvoidedRemovals(), false)
	var rows [][]string
	for _, t := range m.GetTrips() {
		zone := cmp.Or(t.GetZone(), "(small zones combined)")
		rows = append(rows, []string{
			formatTime(t.GetAt()), zone, t.GetGroup(),
			fmt.Sprintf("%d of %d", t.GetInRotation(), t.GetCounted()), p.yesOrRedNo(t.GetAlsoUnderCurrent()),
		})
	}
	if len(rows) > 0 {
		p.line("\nPeriods with too few healthy instances under the new contract:")
		p.printTable("TIME ZONE GROUP IN-ROTATION UNDER-BOTH-CONTRACTS", rows)
	}
	printIfSet(p, "\nThe contract would be rejected as unsafe: %s", m.GetUnsafeReason())
	verdict := p.colorize(green, "No regressions: the new contract causes no additional removals or periods with too few healthy instances.")
	printIfSet(p, "\nNot enough health data: %s", m.GetInconclusive())
	switch {
	case m.GetHasRegressions():
		verdict = p.colorize(red, "Regressions found: the new contract would have removed additional instances or left too few healthy ones.")
	case m.GetInconclusive() != "" && !allowPartial:
		verdict = p.colorize(red, "Inconclusive: use --since to select a period with recorded health data, or pass --allow-partial.")
	case m.GetFailureCodesChanged() && !allowPartial:
		verdict = p.colorize(red, "Inconclusive: the change to failureCodes was not tested. To test only the other changes, pass --allow-partial.")
	}
	p.line("\n%s", verdict)
}

// printRemovals lists the instances that were ejected in a replay of recorded evidence.
// compareWithCurrent adds a column that shows whether the current health contract ejects them too.
func printRemovals(p *printer, heading string, removals []*fairleadv1.ReplayedEjection, compareWithCurrent bool) {
	if len(removals) == 0 {
		return
	}
	columns := "TIME INSTANCE RULE REASON"
	if compareWithCurrent {
		columns = "TIME INSTANCE UNDER-BOTH-CONTRACTS RULE REASON"
	}
	var rows [][]string
	for _, r := range removals {
		row := []string{formatTime(r.GetAt()), r.GetInstance()}
		if compareWithCurrent {
			row = append(row, p.yesOrRedNo(r.GetAlsoUnderCurrent()))
		}
		rows = append(rows, append(row, r.GetRule(), r.GetExplanation()))
	}
	p.line("\n%s", heading)
	p.printTable(columns, rows)
}

func readContract(inv *invocation, file string) (*fairleadv1.HealthContract, error) {
	m := &fairleadv1.HealthContract{}
	text, err := inv.readInput(file, userfile.MaxSettingsBytes)
	if err == nil {
		err = errcode.Wrap(errcode.Invalid, "see docs/reference/health-contract.md for the supported fields", manifest.ParseMessage(fileLabel(file), text, m))
	}
	return m, err
}
