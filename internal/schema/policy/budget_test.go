package policy

import (
	"fmt"
	"strings"
	"testing"
)

func TestBudget_Assess(t *testing.T) {
	one, none, all := Budget{MaxUnavailable: new(1)}, Budget{MaxUnavailable: new(0)}, Budget{MaxUnavailablePercent: new(100)}
	for _, tc := range []struct {
		name   string
		budget Budget
		// Each group is DESIRED:STATES, with one letter per target: available, unhealthy, starting or
		// overridden. The first target of the first group is assessed.
		groups  string
		after   int
		allowed bool
	}{
		{"default allows one of two", Budget{}, "2:aa", 1, true},
		{"default allows two of eight", Budget{}, "8:aoaaaaaa", 2, true},
		{"default rounds down", Budget{}, "7:aoaaaaa", 2, false},
		{"budget of zero", none, "3:aaa", 1, false},
		{"unhealthy instances count", one, "3:aua", 2, false},
		{"missing instances count", one, "3:asa", 2, false},
		{"other revisions count", one, "2:aa 2:ao", 2, false},
		{"an unhealthy instance is free", one, "4:uuoa", 3, true},
		{"a starting instance is free", none, "3:saa", 1, true},
		{"a starting replacement costs nothing", one, "3:aaas", 1, true},
		{"a ready replacement adds nothing", one, "3:aoaa", 2, false},
		{"overriding a replacement is not free", none, "3:saaa", 1, false},
		{"last instance", all, "2:ao", 2, false},
		{"last healthy instance", all, "2:au", 2, false},
		{"last instance of a canary", all, "1:a 4:aaaa", 1, false},
		{"last instance, whose predecessor is about to stop", all, "1:aa", 1, false},
		{"one of several unhealthy instances", none, "2:uu", 2, true},
		{"last instance that the guard can use", all, "2:uo", 2, false},
	} {
		var groups []BudgetGroup
		for i, text := range strings.Fields(tc.groups) {
			g := BudgetGroup{Desired: int(text[0] - '0'), Targets: map[string]InstanceState{}}
			for j, letter := range text[2:] {
				g.Targets[fmt.Sprint(i, j)] = map[rune]InstanceState{'a': InstanceAvailable, 'u': InstanceUnhealthy, 's': InstanceStarting, 'o': InstanceOverridden}[letter]
			}
			groups = append(groups, g)
		}
		if got := tc.budget.Assess(groups, "0 0"); got.After != tc.after || got.Allowed() != tc.allowed {
			t.Errorf("%s: %+v, allowed = %v; want %d unavailable, allowed = %v", tc.name, got, got.Allowed(), tc.after, tc.allowed)
		}
	}
}

func TestBudget_RejectsInvalidValues(t *testing.T) {
	for i, b := range []Budget{{new(1), new(1)}, {new(-1), nil}, {nil, new(0)}, {nil, new(101)}} {
		if b.Validate() == nil {
			t.Errorf("budget %d is valid", i)
		}
	}
}
