package logs

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

func TestPattern_SelectsWhatRegexpDoes(t *testing.T) {
	words := []string{"a", "B", "ab", "k", "\u212a", "s", "\u017f", "é", "É", "@", "`", " ", "0", "J", "\ufffd"}
	syntax := slices.Concat(words, []string{"(?i)", "|", "(a|B)", "(?i:ab)", "+", "?", "*", "{2}", "{0,1}", ".", "^", "$", "[a-k]", `\n`})
	join := func(parts []string) *rapid.Generator[string] {
		return rapid.Map(rapid.SliceOfN(rapid.SampledFrom(parts), 1, 6), func(s []string) string { return strings.Join(s, "") })
	}
	rapid.Check(t, func(t *rapid.T) {
		expr := join(syntax).Filter(func(s string) bool { _, err := regexp.Compile(s); return err == nil }).Draw(t, "pattern")
		re := regexp.MustCompile(expr)
		var block []byte
		var got, want []string
		for _, text := range rapid.SliceOfN(join(append(words, "\xff", "A", "S")), 100, 100).Draw(t, "lines") {
			if block = append(block, "2030-01-02T03:04:05.000000000Z "+text+"\n"...); re.MatchString(text) {
				want = append(want, text)
			}
		}
		p, err := compilePattern(expr)
		for _, l := range p.appendSelected(nil, block, true) {
			got = append(got, string(l.text))
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("selected %q, %v; want %q", got, err, want)
		}
	})
}

func TestPattern_RejectsBadInput(t *testing.T) {
	for _, expr := range []string{"(", "a**", "\xff", strings.Repeat("a", 1025), strings.Repeat(".{1000}", 3)} {
		var invalid *naming.InputError
		if _, err := compilePattern(expr); !errors.As(err, &invalid) {
			t.Errorf("compilePattern(%.20q) = %v, want an InputError", expr, err)
		}
	}
}
