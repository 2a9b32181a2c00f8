package cli

import (
	"fmt"
	"strings"
	"testing"
)

func TestSecretSet_ReadsValues(t *testing.T) {
	for _, c := range []struct {
		cmd         secretSetCmd
		stdin, want string // want is empty for an error
	}{
		{secretSetCmd{}, "\x00\xff\n", `map["value":"\x00\xff\n"]`},
		{secretSetCmd{FromFile: []string{"url=-"}}, "x", `map["url":"x"]`},
		{secretSetCmd{FromEnvFile: "-"}, "# c\nA='pa$WORD'\nexport B=\"$A b\"\n", `map["A":"pa$WORD" "B":"pa$WORD b"]`},
		{secretSetCmd{FromEnvFile: "-"}, `A="hunter2`, ""},
		{secretSetCmd{FromEnvFile: "-"}, "hunter2", ""},
		{secretSetCmd{FromFile: []string{"-", "-"}}, "hunter2", ""},
		{secretSetCmd{}, "", ""},
	} {
		values, err := c.cmd.readValues(&invocation{ctx: t.Context(), env: Env{Stdin: strings.NewReader(c.stdin)}})
		got := ""
		if err == nil {
			got = fmt.Sprintf("%q", values)
		}
		if got != c.want || strings.Contains(fmt.Sprint(err), "hunter2") {
			t.Errorf("%+v with input %q: got %s, %v; want %s", c.cmd, c.stdin, got, err, c.want)
		}
	}
}
