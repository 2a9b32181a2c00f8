package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"sigs.k8s.io/yaml"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type policyCmd struct {
	Get      policyGetCmd      `cmd:"" help:"Show a service's current policy."`
	Set      policySetCmd      `cmd:"" help:"Set a service's policy. Unsafe policies are rejected."`
	Allow    policyAllowCmd    `cmd:"" help:"Add allowed callers to a service's policy."`
	Failover policyFailoverCmd `cmd:"" help:"Set the regions that serve a service when this one cannot."`
	Default  policyDefaultCmd  `cmd:"" help:"Show or set who may resolve services that list no callers."`
}

type policyGetCmd struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

func (cmd *policyGetCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.GetPolicy(c.ctx, &fairleadv1.GetPolicyRequest{Service: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	if err := c.out.printConfig(resp, resp.GetPolicy(), resp.GetDeclared()); err != nil {
		return err
	}
	if mode := authz.Mode(resp.GetDefaultAccess()); c.out.isTable() && mode != authz.Allow {
		c.out.line("# region default: %s (%s)", mode, modeEffects[mode])
	}
	return nil
}

type policySetCmd struct {
	Name           string  `arg:"" noun:"service" help:"Name of the service."`
	File           string  `short:"f" name:"file" required:"" xor:"input" placeholder:"FILE|-" help:"YAML policy file, or - for standard input. Omitted fields use their defaults."`
	MaxUnavailable string  `name:"max-unavailable" required:"" xor:"input" placeholder:"N|N%" help:"Change only the disruption budget: how many instances may be unavailable after an override. Default: 25%."`
	Readiness      *string `name:"readiness" required:"" xor:"input" enum:"evidence,follow" placeholder:"MODE" help:"Change only the readiness setting. With follow, an instance that is not ready is a standby; with evidence, it is failing."`
	Force          bool    `name:"force" help:"Apply the policy even if it is unsafe."`
}

func (cmd *policySetCmd) Run(c *invocation) error {
	if cmd.MaxUnavailable != "" {
		return cmd.setDisruptionBudget(c)
	}
	if cmd.Readiness != nil {
		return cmd.setReadiness(c)
	}
	m := &fairleadv1.ServicePolicy{}
	if err := c.readYAML(cmd.File, "policy", "see docs/reference/service-policy.md for the supported fields", m); err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	resp, err := cl.SetPolicy(c.ctx, &fairleadv1.SetPolicyRequest{Service: cmd.Name, Policy: m, Force: cmd.Force})
	if err != nil {
		return apiError(err)
	}
	if authz.Restricts(m.GetAllowedCallers()) {
		fmt.Fprintf(c.env.Stderr, "note: gateways serve a service with allowedCallers only if it is exposed, "+
			"and then to all their clients; run `fairlead explain %s`\n", cmd.Name)
	}
	for _, line := range resp.GetRegions() {
		fmt.Fprintln(c.env.Stderr, "note:", line.GetMessage())
	}
	return c.out.printConfig(resp, resp.GetPolicy(), true)
}

func (cmd *policySetCmd) setReadiness(c *invocation) error {
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	return callAndPrint(c, cl.SetPolicy, readinessRequest(cmd.Name, *cmd.Readiness), func(*fairleadv1.SetPolicyResponse) {
		c.out.line("The readiness setting of %s is %s.", cmd.Name, *cmd.Readiness)
	})
}

func readinessRequest(service, mode string) *fairleadv1.SetPolicyRequest {
	return &fairleadv1.SetPolicyRequest{Service: service, Policy: &fairleadv1.ServicePolicy{Readiness: mode}, OnlyReadiness: true}
}

func (cmd *policySetCmd) setDisruptionBudget(c *invocation) error {
	digits, isPercent := strings.CutSuffix(cmd.MaxUnavailable, "%")
	n, err := strconv.ParseInt(digits, 10, 32)
	if err != nil {
		return errcode.New(errcode.Invalid, "use a count such as 2, or a percentage such as 25%", "invalid --max-unavailable %q", cmd.MaxUnavailable)
	}
	budget := &fairleadv1.DisruptionBudget{MaxUnavailable: new(int32(n))}
	if isPercent {
		budget = &fairleadv1.DisruptionBudget{MaxUnavailablePercent: new(int32(n))}
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	return callAndPrint(c, cl.SetDisruptionBudget, &fairleadv1.SetDisruptionBudgetRequest{Service: cmd.Name, Budget: budget}, func(*fairleadv1.SetDisruptionBudgetResponse) {
		c.out.line("The disruption budget of %s is %s.", cmd.Name, cmd.MaxUnavailable)
	})
}

// readYAML decodes a YAML file into m, rejecting unknown fields. Errors include hint and the kind of
// document, such as "policy". checks examine the document for mistakes that m cannot represent.
func (inv *invocation) readYAML(file, kind, hint string, m proto.Message, checks ...func(doc map[string]any) error) error {
	text, _, err := fileFlag{file}.readBytes(inv)
	if err != nil {
		return err
	}
	raw, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return errcode.New(errcode.Invalid, hint, "invalid YAML: %w", err)
	}
	var doc map[string]any
	if json.Unmarshal(raw, &doc) != nil || doc == nil {
		return errcode.New(errcode.Invalid, hint, "invalid %s: expected a YAML mapping", kind)
	}
	err = checkShape(doc, m.ProtoReflect().Descriptor(), "")
	for _, check := range checks {
		err = cmp.Or(err, check(doc))
	}
	if err != nil {
		return errcode.New(errcode.Invalid, hint, "invalid %s: %w", kind, err)
	}
	if err := protojson.Unmarshal(raw, m); err != nil {
		return errcode.New(errcode.Invalid, hint, "invalid %s: %s", kind, decodeErrorText(err))
	}
	return nil
}

// decodeErrorText rewords a protojson error for users. It removes protobuf type names, and the line
// number, which refers to the intermediate JSON and not to the user's YAML.
func decodeErrorText(err error) string {
	text := regexp.MustCompile(`^proto:.(.*?\(line \d+:\d+\): )?`).ReplaceAllString(err.Error(), "")
	m := regexp.MustCompile(`^invalid value for (\w+) field (\w+): (.*)`).FindStringSubmatch(text)
	if m == nil {
		return strings.Replace(text, "unexpected token", "a field has the wrong type near", 1)
	}
	want := map[string]string{"string": "a quoted string", "bool": "true or false", "double": "a number"}
	return fmt.Sprintf("%s must be %s, got %s", m[2], cmp.Or(want[m[1]], "a whole number without a unit"), m[3])
}
