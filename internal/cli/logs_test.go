package cli

import (
	"strings"
	"testing"
)

func TestOverlap_CountsRepeatedLines(t *testing.T) {
	for name, c := range map[string]struct {
		seen, next string
		drop       int
	}{
		"identical":             {"a b c", "a b c", 3},
		"new lines appended":    {"a b c", "a b c d e", 3},
		"suffix repeated":       {"a b c", "b c d", 2},
		"older lines included":  {"b c", "a b c d", 3},
		"disjoint":              {"a b c", "d e", 0},
		"equal lines, one new":  {"a a", "a a a", 2},
		"equal lines, none new": {"a a a a", "a a", 2},
		"repeating pattern":     {"a b a b", "a b a b a", 4},
		"nothing seen":          {"", "a b", 0},
		"empty batch":           {"a b", "", 0},
	} {
		if got := countDuplicateLines(strings.Fields(c.seen), strings.Fields(c.next)); got != c.drop {
			t.Errorf("%s: countDuplicateLines = %d for %q after %q, want %d", name, got, c.next, c.seen, c.drop)
		}
	}
}
