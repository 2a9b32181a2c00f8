package service

import (
	"math"
	"strconv"
	"strings"
	"unicode"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const maxGates, maxGateBytes = 10, 2000

// Gate is a condition that a canary step must meet: each result of a Prometheus query, compared with a limit. Fairlead
// makes the comparison, because Prometheus answers a false one as it does a query without data.
type Gate struct {
	Query      string
	Comparison string
	Limit      float64
}

var comparisons = map[string]func(value, limit float64) bool{
	"<":  func(value, limit float64) bool { return value < limit },
	"<=": func(value, limit float64) bool { return value <= limit },
	">":  func(value, limit float64) bool { return value > limit },
	">=": func(value, limit float64) bool { return value >= limit },
	"==": func(value, limit float64) bool { return value == limit },
	"!=": func(value, limit float64) bool { return value != limit },
}

// ParseGate parses a condition such as "sum(errors) < 1".
func ParseGate(text string) (Gate, error) {
	const hint = `write a query, a comparison and a number, such as 'sum(rate(errors_total{revision="$revision"}[1m])) < 0.1'; ` +
		"put any other comparison in parentheses"
	isLayout := func(c rune) bool { return c == '\n' || c == '\t' }
	if len(text) > maxGateBytes || strings.ContainsFunc(text, func(c rune) bool { return unicode.IsControl(c) && !isLayout(c) }) {
		return Gate{}, naming.Invalidf("", "a gate has at most %d bytes, and no control characters", maxGateBytes)
	}
	query, rest := cutAtComparison(text)
	number := strings.TrimLeft(rest, "<>=!")
	g := Gate{Query: strings.TrimSpace(query), Comparison: strings.TrimSuffix(rest, number)}
	limit, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if err != nil || math.IsNaN(limit) || g.Query == "" || comparisons[g.Comparison] == nil {
		return Gate{}, naming.Invalidf(hint, "invalid gate %q", text)
	}
	g.Limit = limit
	return g, nil
}

// cutAtComparison cuts text before its first comparison that is outside brackets and strings.
func cutAtComparison(text string) (before, rest string) {
	depth, quote := 0, byte(0)
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case quote != 0 && quote != '`' && c == '\\':
			i++
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
		case strings.IndexByte("\"'`", c) >= 0:
			quote = c
		case strings.IndexByte("([{", c) >= 0:
			depth++
		case strings.IndexByte(")]}", c) >= 0:
			depth--
		case depth == 0 && strings.IndexByte("<>=!", c) >= 0:
			return text[:i], text[i:]
		}
	}
	return text, ""
}

// For returns the gate with the names of a rollout in place of the query's variables.
func (g Gate) For(service, revision, baseline string) Gate {
	g.Query = strings.NewReplacer("$service", service, "$revision", revision, "$baseline", baseline).Replace(g.Query)
	return g
}

// NeedsBaseline reports whether the query concerns the baseline.
func (g Gate) NeedsBaseline() bool { return strings.Contains(g.Query, "$baseline") }

// Allows reports whether one of the query's results meets the condition.
func (g Gate) Allows(value float64) bool { return comparisons[g.Comparison](value, g.Limit) }

// String returns the condition on one line.
func (g Gate) String() string {
	return strings.Join(append(strings.Fields(g.Query), g.Comparison, strconv.FormatFloat(g.Limit, 'g', -1, 64)), " ")
}

func (s Strategy) checkGates() error {
	switch {
	case len(s.Gates) == 0:
		return nil
	case len(s.Canary) == 0 || s.SlowStart:
		return naming.Invalidf("add canary steps, such as --canary 10", "a gate needs the steps of a canary")
	case s.AutoRollback != nil && !*s.AutoRollback:
		return errGateWithoutWatch()
	case len(s.Gates) > maxGates:
		return naming.Invalidf("combine some of them", "a rollout has at most %d gates, not %d", maxGates, len(s.Gates))
	}
	for _, text := range s.Gates {
		if _, err := ParseGate(text); err != nil {
			return err
		}
	}
	return nil
}

func errGateWithoutWatch() error {
	return naming.Invalidf("remove the gates, or turn automatic rollback on", "a gate needs automatic rollback, whose watch evaluates it if steps are skipped")
}

// ValidateWith returns an input error unless a revision with template t can use s with an override. Only the gates of s
// may lose their steps to an immediate rollout.
func (s Strategy) ValidateWith(override Strategy, t workload.Template) error {
	s = s.With(override)
	if len(s.Gates) > 0 && !*s.WithDefaults(t.Exclusive()).AutoRollback {
		return errGateWithoutWatch()
	}
	if override.Immediate {
		s.Gates = override.Gates
	}
	return s.ValidateFor(t)
}
