package cli

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
)

func TestDurationFlags(t *testing.T) {
	for text, want := range map[string]time.Duration{"90s": 90 * time.Second, "1h30m": 90 * time.Minute, "7d": 168 * time.Hour, "7": 0, "1.5d": 36 * time.Hour} {
		var flags struct{ Optional *time.Duration }
		_, err := kong.Must(&flags, durationFlags()).Parse([]string{"--optional", text})
		if (err != nil) != (want == 0) || err == nil && *flags.Optional != want {
			t.Errorf("%s: got %v, %v; want %v", text, flags.Optional, err, want)
		}
	}
}

func TestFlags_AreConsistent(t *testing.T) {
	short := map[string]rune{"file": 'f', "follow": 'f', "yes": 'y', "quiet": 'q', "selector": 'l', "previous": 'p'}
	for _, n := range kong.Must(&commands{}).Model.Leaves(true) {
		for _, f := range n.Flags {
			if want, ok := short[f.Name]; ok && f.Short != want {
				t.Errorf("%s --%s has no short form -%c", n.Path(), f.Name, want)
			}
			if p := f.FormatPlaceHolder(); !f.IsBool() && (p == "D" || strings.HasPrefix(p, "STRING")) {
				t.Errorf("%s --%s has the unclear placeholder %s", n.Path(), f.Name, p)
			}
		}
	}
}

func TestWaitFlag_TakesAnOptionalDuration(t *testing.T) {
	for args, want := range map[string]waitFlag{
		"report":                {},
		"report --wait":         {set: true},
		"--wait report":         {set: true},
		"report --wait 2m":      {true, 2 * time.Minute},
		"--wait 1d report":      {true, 24 * time.Hour},
		"--wait=2m report":      {true, 2 * time.Minute},
		"report --wait -- 2m":   {set: true},
		"report --wait 2m -- x": {true, 2 * time.Minute},
	} {
		var cmd struct {
			Name    string   `arg:""`
			Command []string `arg:"" optional:""`
			Wait    waitFlag
		}
		if _, err := kong.Must(&cmd).Parse(strings.Fields(args)); err != nil || cmd.Wait != want || cmd.Name != "report" {
			t.Errorf("%s: got %+v, %v; want %+v", args, cmd, err, want)
		}
	}
}

// TestTimeFlags_AreTheSameEverywhere keeps one syntax and one meaning for --wait, --no-wait and --since.
func TestTimeFlags_AreTheSameEverywhere(t *testing.T) {
	shared := map[string]struct {
		value   any
		help    string
		invalid []string
	}{
		"wait":    {waitFlag{}, "A duration after the flag limits the wait.", []string{"5", "0s", "5min"}},
		"since":   {sinceFlag{}, "RFC 3339 time", []string{"5", "yesterday"}},
		"no-wait": {false, "without waiting", nil},
	}
	for _, n := range kong.Must(&commands{}).Model.Leaves(true) {
		for _, f := range n.Flags {
			want, ok := shared[f.Name]
			if !ok {
				continue
			}
			if f.Target.Type() != reflect.TypeOf(want.value) || !strings.Contains(f.Help, want.help) {
				t.Errorf("%s --%s must be a %T whose help says %q", n.Path(), f.Name, want.value, want.help)
			}
			excludesIt := func(other *kong.Flag) bool {
				return other.Name == "wait" && len(f.Xor) > 0 && slices.Equal(other.Xor, f.Xor)
			}
			if f.Name == "no-wait" && !slices.ContainsFunc(n.Flags, excludesIt) {
				t.Errorf("%s has --no-wait, but no --wait that excludes it", n.Path())
			}
			for _, value := range want.invalid {
				args := append(strings.Fields(n.Path()), "--"+f.Name, value)
				_, err := kong.Must(&commands{}, onlyNamedCommand(args)).Parse(args)
				if err == nil || !strings.Contains(err.Error(), "--"+f.Name+": invalid") {
					t.Errorf("%s: error = %v, want one about the value", args, err)
				}
			}
		}
	}
}
