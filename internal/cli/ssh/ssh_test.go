package ssh

import "testing"

func TestParseDestination_AcceptsNoOptionsOrShellSyntax(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]Destination{
		"root@203.0.113.7":           {User: "root", Host: "203.0.113.7"},
		"ssh://ada@example.com:2222": {User: "ada", Host: "example.com", Port: "2222"},
		"root@[2001:db8::1]:22":      {User: "root", Host: "2001:db8::1", Port: "22"},
		"my_alias":                   {Host: "my_alias"},
		"-oProxyCommand=x":           {},
		"root@-v":                    {},
		"a b":                        {},
		"root@host;id":               {},
		"root:password@host":         {},
		"":                           {},
	} {
		got, err := ParseDestination(text)
		if got != want || (err == nil) != (want != Destination{}) {
			t.Errorf("%q = %+v, %v; want %+v", text, got, err, want)
		}
		if again, _ := ParseDestination(got.String()); again != got {
			t.Errorf("%q is printed as %q, which reads as %+v", text, got, again)
		}
	}
}
