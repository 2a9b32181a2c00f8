package driver

import (
	"strings"
	"testing"
)

var expandCases = []struct{ in, want string }{
	{"", ""},
	{"plain", "plain"},
	{"$(PORT)", "20001"},
	{"--listen=0.0.0.0:$(PORT)", "--listen=0.0.0.0:20001"},
	{"$(PORT)$(NAME)", "20001hello"},
	{"$(UNKNOWN)", "$(UNKNOWN)"},
	{"$$(PORT)", "$(PORT)"},
	{"$$$(PORT)", "$20001"},
	{"$$$$(PORT)", "$$(PORT)"},
	{"$PORT", "$PORT"},
	{"${PORT}", "${PORT}"},
	{"$(PORT", "$(PORT"},
	{"$", "$"},
	{"a$", "a$"},
	{"$$", "$"},
	{"$()", "$()"},
	{"$(NESTED)", "$(PORT)"}, // expansion is not recursive
	{"$(A)$(EMPTY)b", "$(A)b"},
	{"costs 5$ each", "costs 5$ each"},
	{"$(P$(PORT))", "$(P$(PORT))"}, // the name ends at the first parenthesis, as in Kubernetes
}

var expandEnv = map[string]string{"PORT": "20001", "NAME": "hello", "NESTED": "$(PORT)", "EMPTY": ""}

func TestExpand_MatchesKubernetes(t *testing.T) {
	for _, c := range expandCases {
		if got := ExpandVars(c.in, expandEnv); got != c.want {
			t.Errorf("ExpandVars(%q) = %q, want %q", c.in, got, c.want)
		}
	}
}

func FuzzExpand(f *testing.F) {
	for _, c := range expandCases {
		f.Add(c.in)
	}
	f.Fuzz(func(t *testing.T, inst string) {
		if got := ExpandVars(inst, nil); !strings.Contains(inst, "$$") && got != inst {
			t.Errorf("ExpandVars(%q) = %q without any variable", inst, got)
		}
		if got := ExpandVars(strings.ReplaceAll(inst, "$", "$$"), expandEnv); got != inst {
			t.Errorf("escaped %q came back as %q", inst, got)
		}
	})
}
