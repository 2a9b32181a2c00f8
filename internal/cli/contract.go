package cli

import (
	"cmp"
	"fmt"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"sigs.k8s.io/yaml"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type contractTestCmd struct {
	Name  string        `arg:"" noun:"service" help:"Name of the service."`
	File  string        `short:"f" name:"file" required:"" placeholder:"FILE|-" help:"YAML health contract, or - for standard input. Omitted fields use their defaults."`
	Since time.Duration `name:"since" default:"6h" placeholder:"DURATION" help:"How much health history to replay, up to 7d. Default: ${default}."`

	AllowPartial bool `name:"allow-partial" help:"Allow the test to pass even if most of the health data is missing, or a change cannot be replayed."`
}

// Run replays recorded evidence against a proposed health contract. It exits with ExitFailed if the
// contract is unsafe or performs worse than the current one. It exits with ExitInconclusive if there
// is too little evidence, or a change cannot be replayed.
func (cmd *contractTestCmd) Run(c *invocation) error {
	m, err := c.readContract(cmd.File)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	req := &fairleadv1.TestContractRequest{Service: cmd.Name, Contract: m, Since: durationpb.New(cmd.Since)}
	resp, err := cl.TestContract(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	if c.out.isTable() {
		sanitizeFields(resp)
		c.out.printContractTest(resp, cmd.AllowPartial)
	} else if err := c.out.printProto(resp); err != nil {
		return err
	}
	switch m := resp; {
	case m.GetHasRegressions() || m.GetUnsafeReason() != "":
		return exitError{ExitFailed}
	case (m.GetInconclusive() != "" || m.GetFailureCodesChanged()) && !cmd.AllowPartial:
		return exitError{ExitInconclusive}
	}
	return nil
}

func (p *printer) printContractTest(m *fairleadv1.TestContractResponse, allowPartial bool) {
	p.line("%s, %s to %s: %d s of health data, %d s missing", m.GetService(), formatTime(m.GetFrom()), formatTime(m.GetTo()), m.GetSeconds(), m.GetLostSeconds())
	p.line("Replaying the current contract reproduces %d of %d recorded health changes.", m.GetReproduced(), m.GetRecorded())
	if m.GetFailureCodesChanged() {
		p.line("\nThe change to failureCodes cannot be replayed, because clients report only whether each request failed.")
		p.line("The results below use the current failure codes for both contracts.")
	}
	p.printRemovals("Removals under the new contract:", m.GetRemovals(), true)
	p.printRemovals("Removals that the new contract would have avoided:", m.GetAvoidedRemovals(), false)
	var rows [][]string
	for _, t := range m.GetTrips() {
		zone := cmp.Or(t.GetZone(), "(small zones combined)")
		rows = append(rows, []string{formatTime(t.GetAt()), zone, t.GetGroup(), fmt.Sprintf("%d of %d", t.GetInRotation(), t.GetCounted()), p.yesOrRedNo(t.GetAlsoUnderCurrent())})
	}
	if len(rows) > 0 {
		p.line("\nPeriods with too few healthy instances under the new contract:")
		p.printTable("TIME ZONE GROUP IN-ROTATION UNDER-BOTH-CONTRACTS", rows)
	}
	if m.GetUnsafeReason() != "" {
		p.line("\nThe contract would be rejected as unsafe: %s", m.GetUnsafeReason())
	}
	verdict := p.colorize(green, "No regressions: the new contract causes no additional removals or periods with too few healthy instances.")
	if m.GetInconclusive() != "" {
		p.line("\nNot enough health data: %s", m.GetInconclusive())
	}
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
func (p *printer) printRemovals(heading string, removals []*fairleadv1.ReplayedEjection, compareWithCurrent bool) {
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

type contractCmd struct {
	Get  contractGetCmd  `cmd:"" help:"Show a service's health contract (its health-check settings)."`
	Set  contractSetCmd  `cmd:"" help:"Change a service's health-check settings. Unsafe settings are rejected."`
	Test contractTestCmd `cmd:"" help:"Test health-check settings against recorded health data. Exits with 1 if they eject more instances or leave too few healthy, or 4 if most of the health data is missing or a change cannot be replayed."`
}

type contractGetCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *contractGetCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.GetContract(c.ctx, &fairleadv1.GetContractRequest{Service: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	return c.out.printConfig(resp, resp.GetContract(), resp.GetDeclared())
}

// printConfig prints a health contract or policy as editable YAML. customized is false if config
// holds the defaults. With -o json or -o yaml, it prints the whole API response instead.
func (p *printer) printConfig(response, config proto.Message, customized bool) error {
	if !p.isTable() {
		return p.printProto(response)
	}
	sanitizeFields(config)
	origin := "# defaults (not configured for this service)"
	if customized {
		origin = "# configured for this service"
	}
	p.line("%s", p.colorize(faint, origin))
	raw, err := protojson.Marshal(config)
	if err == nil {
		raw, err = yaml.JSONToYAML(raw)
	}
	if err != nil {
		return fmt.Errorf("cannot encode the output: %w", err)
	}
	_, err = p.Write(raw)
	return err
}

type contractSetCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
	File string `short:"f" name:"file" required:"" placeholder:"FILE|-" help:"YAML health contract, or - for standard input. Omitted fields use their defaults."`
}

func (cmd *contractSetCmd) Run(c *invocation) error {
	m, err := c.readContract(cmd.File)
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	resp, err := cl.SetContract(c.ctx, &fairleadv1.SetContractRequest{Service: cmd.Name, Contract: m})
	if err != nil {
		return apiError(err)
	}
	return c.out.printConfig(resp, resp.GetContract(), true)
}

func (inv *invocation) readContract(file string) (*fairleadv1.HealthContract, error) {
	m := &fairleadv1.HealthContract{}
	return m, inv.readYAML(file, "health contract", "see docs/reference/health-contract.md for the supported fields", m, checkFailureCodes)
}

// checkFailureCodes rejects an empty list, which the API cannot distinguish from an omitted one, and gRPC
// codes that are not names.
func checkFailureCodes(contract map[string]any) error {
	for _, key := range []string{"failureCodes", "failure_codes"} {
		codes, _ := contract[key].(map[string]any)
		for _, protocol := range []string{"http", "grpc"} {
			list, isList := codes[protocol].([]any)
			if isList && len(list) == 0 {
				return fmt.Errorf("%s.%s is empty: list at least one code, or omit it for the default", key, protocol)
			}
			for _, code := range list {
				if _, isName := code.(string); protocol == "grpc" && !isName {
					return wrongType("each entry of "+key+".grpc", "a name such as UNAVAILABLE", code)
				}
			}
		}
	}
	return nil
}
