package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestParseEnvFile(t *testing.T) {
	for text, want := range map[string]string{
		`A=ab$CD9x${E}\n`:          `ab$CD9x${E}\n`,
		"\ufeffA=1\r\n\r\n# c\r\n": "1",
		" export A = x y # c # d":  "x y",
		"A= # c":                   "",
		"A=\nB=1":                  "",
		"A=#a#b=":                  "#a#b=",
		`A="$B\n\d \"q\"" # c`:     "$B\n\\d \"q\"",
		`A="x\\"`:                  `x\`,
		"A='x\\n\n #y'":            "x\\n\n #y",
	} {
		values, err := parseEnvFile("env", []byte(text))
		if got, ok := values["A"]; !ok || got != want {
			t.Errorf("%q: got %q, %v; want A=%q", text, values, err, want)
		}
	}
	for _, bad := range []string{"word", "=x", `A="x`, `A='x'y`, "A=\x00", "A=\xff"} {
		_, err := parseEnvFile("env", []byte("B='\n'\n"+bad))
		if !errors.Is(err, errcode.Invalid) || !strings.Contains(err.Error(), "line 3") {
			t.Errorf("%q: error = %v, want Invalid at line 3", bad, err)
		}
	}
}
