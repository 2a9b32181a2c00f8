package policy

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestValidate_RejectsInvalidPolicy(t *testing.T) {
	if p := DefaultPolicy(); p.Validate() != nil || p.Risks() != nil {
		t.Fatalf("the default: %v, %v", p.Validate(), p.Risks())
	}
	for _, x := range []struct {
		name string
		edit func(p *Policy)
		want string
	}{
		{"unknown zone policy", func(p *Policy) { p.Zones = "near" }, "use prefer or any"},
		{"unknown guard mode", func(p *Policy) { p.Guard.Mode = "off" }, "use serve-all, hold or honor"},
		{"zero fraction", func(p *Policy) { p.Guard.Fraction = 0 }, "set guard.mode to honor"},
		{"fraction above 1", func(p *Policy) { p.Guard.Fraction = 50 }, "guard.fraction 50"},
		{"ramp too short", func(p *Policy) { p.Ramp = &Ramp{Seconds: 5} }, "use 0 to disable slow start, or 60"},
		{"one step", func(p *Policy) { p.Ramp = &Ramp{Seconds: 60, Steps: []float64{0.5}} }, "use 2 to"},
		{"first step too large", func(p *Policy) { p.Ramp = &Ramp{Seconds: 60, Steps: []float64{0.9, 1}} }, "use 0.01 to 0.5"},
		{"last step below 1", func(p *Policy) { p.Ramp = &Ramp{Seconds: 60, Steps: []float64{0.1, 0.5}} }, "last step must be 1"},
		{"decreasing steps", func(p *Policy) { p.Ramp = &Ramp{Seconds: 60, Steps: []float64{0.3, 0.2, 1}} }, "steps must increase"},
		{"caller without role", func(p *Policy) { p.AllowedCallers = []string{"web"} }, "use ROLE/NAME, ROLE/*"},
		{"invalid caller role", func(p *Policy) { p.AllowedCallers = []string{"host/a"} }, "where ROLE is one of service"},
		{"caller without name", func(p *Policy) { p.AllowedCallers = []string{"service/"} }, "use ROLE/NAME, ROLE/*"},
		{"partial wildcard", func(p *Policy) { p.AllowedCallers = []string{"service/we*"} }, "use ROLE/NAME, ROLE/*"},
		{"duplicate caller", func(p *Policy) { p.AllowedCallers = []string{"service/web", "service/web"} }, "listed twice"},
	} {
		t.Run(x.name, func(t *testing.T) {
			p := DefaultPolicy()
			x.edit(&p)
			if err := p.Validate(); err == nil || !strings.Contains(err.Error(), x.want) {
				t.Errorf("Validate = %v, want an error containing %q", err, x.want)
			}
		})
	}
	p := DefaultPolicy()
	p.AllowedCallers, p.Ramp = []string{"service/web", "caller/batch.1", "gateway/*", "agent/*/job"}, &Ramp{Steps: []float64{0.1, 1}}
	if err := p.Validate(); err != nil {
		t.Errorf("valid policy rejected: %v", err)
	}
}

func TestRisks_DescribeUnsafeGuards(t *testing.T) {
	for _, x := range []struct {
		guard FractionGuard
		want  string
	}{
		{FractionGuard{0.5, HonorVerdicts}, "eject every instance"},
		{FractionGuard{0.1, ServeAll}, "is below 0.2"},
		{FractionGuard{0.95, HoldForOperator}, "is above 0.9"},
	} {
		p := DefaultPolicy()
		p.Guard = x.guard
		if d := strings.Join(p.Risks(), "\n"); p.Validate() != nil || !strings.Contains(d, x.want) {
			t.Errorf("%+v: %q, %v", x.guard, d, p.Validate())
		}
	}
}

func TestValidate_ProtocolAndLabels(t *testing.T) {
	for _, c := range []struct {
		protocol   view.Protocol
		key, value string
		valid      bool
	}{
		{view.GRPC, "app.kubernetes.io/name", "Web_1.2", true},
		{view.TCP, "canary", "", true},
		{"udp", "a", "b", false},
		{view.HTTP, "", "b", false},
		{view.HTTP, "a/b/c", "b", false},
		{view.HTTP, "a", "b\n", false},
		{view.HTTP, "a", strings.Repeat("b", 64), false},
	} {
		p := DefaultPolicy()
		p.Protocol, p.Labels = c.protocol, map[string]string{c.key: c.value}
		if err := p.Validate(); (err == nil) != c.valid {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
